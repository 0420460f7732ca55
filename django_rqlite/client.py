"""`manage.py dbshell`."""

from __future__ import annotations

import sys
from collections.abc import Iterable, Mapping
from importlib.util import find_spec
from typing import Any
from urllib.parse import quote, urlencode

from django.db.backends.base.client import BaseDatabaseClient
from django.db.utils import NotSupportedError

from pyrqlite.node import Node
from pyrqlite.options import TLS_OPTIONS, Options

_TLS = ("ca_cert", "client_cert", "client_key", "insecure")


class DatabaseClient(BaseDatabaseClient):
    """Starts Harlequin if it is installed, otherwise rqlite's own shell, `rqlite`."""

    executable_name = "rqlite"

    @classmethod
    def settings_to_cmd_args_env(
        cls, settings_dict: Mapping[str, Any], parameters: Iterable[str]
    ) -> tuple[list[str], dict[str, str] | None]:
        """Return the command line of the shell, and its environment.

        The command line of `rqlite` includes the password: that shell has no other way to get it.
        """
        from django_rqlite.settings import connection_parameters

        params = connection_parameters(settings_dict)
        target = str(params.get("target", ""))
        if find_spec("harlequin") is not None and not target.startswith(":memory:"):
            command = [sys.executable, "-m", "harlequin", "-a", "rqlite", *parameters]
            return command, {"RQLITE_URL": target or _url(params)}
        if target:
            raise NotSupportedError(
                "dbshell: a server in this process has no shell. Start it as a process of its own, by "
                "python -m rqlite_embedded, and set its HOST and PORT."
            )
        node = _nodes(params)[0]
        host, _, port = node.netloc.rpartition(":")
        args = [cls.executable_name, "-H", host, "-p", port, "-s", node.scheme]
        if params.get("user"):
            args += ["-u", f"{params['user']}:{params.get('password') or ''}"]
        if params.get("ca_cert"):
            args += ["-c", str(params["ca_cert"])]
        if params.get("insecure"):
            args.append("-i")
        return [*args, *parameters], None


def _nodes(params: Mapping[str, Any]) -> list[Node]:
    names = ("scheme", "host", "port", *TLS_OPTIONS)
    return Options(**{name: params[name] for name in names if name in params}).nodes()


def _url(params: Mapping[str, Any]) -> str:
    """Return the URL of the cluster, with the password and the options for TLS."""
    nodes = _nodes(params)
    user = quote(str(params.get("user") or ""), safe="")
    if params.get("password"):
        user += f":{quote(str(params['password']), safe='')}"
    hosts = ",".join(node.netloc for node in nodes)
    options = urlencode({name: params[name] for name in ("name", *_TLS) if params.get(name)})
    return f"{nodes[0].scheme}://{user}{'@' if user else ''}{hosts}/?{options}".removesuffix("/?")
