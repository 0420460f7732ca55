"""The client for `manage.py dbshell`."""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterable, Mapping
from importlib.util import find_spec
from typing import Any
from urllib.parse import quote, urlencode

from django.db.backends.base.client import BaseDatabaseClient
from django.db.utils import NotSupportedError

from pyrqlite.errors import hides_locals
from pyrqlite.node import Node
from pyrqlite.options import TLS_OPTIONS, Options, split_password

_TLS = ("ca_cert", "client_cert", "client_key", "insecure")


class DatabaseClient(BaseDatabaseClient):
    """Starts Harlequin if it is installed, otherwise rqlite's own shell, `rqlite`."""

    executable_name = "rqlite"

    @classmethod
    @hides_locals
    def settings_to_cmd_args_env(
        cls, settings_dict: Mapping[str, Any], parameters: Iterable[str]
    ) -> tuple[list[str], dict[str, str] | None]:
        """Return the shell's command line and environment variables.

        Raises NotSupportedError if a password is set and Harlequin is not installed, because the
        `rqlite` shell would expose the password on its command line.
        """
        from django_rqlite.settings import connection_parameters

        params = connection_parameters(settings_dict)
        target = str(params.get("target", ""))
        if find_spec("harlequin") is not None and not target.startswith(":memory:"):
            command = [sys.executable, "-m", "harlequin", "-a", "rqlite", *parameters]
            return command, _environment(target or _url(params), params.get("password"))

        if target:
            raise NotSupportedError(
                "dbshell cannot connect to an in-process database. Start a standalone server with "
                "python -m rqlite_embedded, and set HOST and PORT to its address."
            )
        if params.get("password"):
            raise NotSupportedError(
                "dbshell: the rqlite shell would expose the password to other users on its command "
                "line. Install Harlequin instead: pip install harlequin"
            )

        node = _nodes(params)[0]
        host, _, port = node.netloc.rpartition(":")
        args = [cls.executable_name, "-H", host, "-p", port, "-s", node.scheme]
        if params.get("user"):
            args += ["-u", f"{params['user']}:"]
        if params.get("ca_cert"):
            args += ["-c", str(params["ca_cert"])]
        if params.get("insecure"):
            args.append("-i")
        return [*args, *parameters], None


def _environment(target: str, password: str | Callable[[], str] | None) -> dict[str, str]:
    """Return the environment variables for Harlequin.

    The password goes in RQLITE_PASSWORD, not the URL, because tools redact variables by name.
    """
    if not target.startswith("file:"):
        target, url_password = split_password(target)
        password = url_password or password

    environment = {"RQLITE_URL": target}
    if password:
        environment["RQLITE_PASSWORD"] = password() if callable(password) else password
    return environment


def _nodes(params: Mapping[str, Any]) -> list[Node]:
    names = ("scheme", "host", "port", *TLS_OPTIONS)
    options = Options(**{name: params[name] for name in names if name in params})
    return options.nodes()


def _url(params: Mapping[str, Any]) -> str:
    """Return the cluster URL, including the user name and TLS options."""
    nodes = _nodes(params)
    authority = ",".join(node.netloc for node in nodes)
    if params.get("user"):
        user = quote(str(params["user"]), safe="")
        authority = f"{user}@{authority}"

    url = f"{nodes[0].scheme}://{authority}"
    options = {name: params[name] for name in ("name", *_TLS) if params.get(name)}
    if options:
        url += f"/?{urlencode(options)}"
    return url
