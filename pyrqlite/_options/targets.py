"""Split the target of a connection: a cluster's URL, or the name of an embedded database."""

import re
from urllib.parse import parse_qsl, unquote

from pyrqlite.errors import InterfaceError
from pyrqlite.node import SEVERAL_NODES, Node, split_address, split_nodes

DEFAULT_PORT = 4001
SEVERAL_IN_URL = "For several nodes, write http://host1:4001,host2:4001"
# The patterns are compiled at their first use, which keeps the import quick.
_URL_IN_PATH = r"""(?ix)
    \b(https?|rqlite[+\w]*)(:|%3A)[/\\]  # pathlib leaves one slash, and may put a folder in front
    | \w\w://
    | \w:[^/\\]*@  # user:password@host
    | :\d+,[^/\\]*:\d+\]?$  # a list of nodes
    | (:4001|\b(localhost|\d+(\.\d+){3}):\d+)$  # the scheme was forgotten
    """
# Matches `app.db?timeout=5` and misspellings such as `app.db?foreign-keys`, but not `why?.db`.
_OPTION_IN_FILE_NAME = r"\?[^/\\]*=|\?[\w:&-]+$|&foreign_keys="


def split_url(url: str) -> tuple[dict[str, str], str]:
    """Return the options that precede the query string in a cluster's URL, and the query string."""
    # Never quote the URL in a message: any part of a malformed URL could be a password.
    scheme, separator, rest = url.partition("://")
    scheme = scheme.lower()
    if not separator or scheme not in ("http", "https"):
        raise InterfaceError(
            "invalid connection target: expected http://host:4001, https://host:4001, "
            f"rqlite://host:4001, :memory: or file:PATH. {SEVERAL_IN_URL}"
        )

    authority, _, query = rest.partition("?")
    credentials, _, location = authority.rpartition("@")
    if re.search(r"[,; ]https?://", authority, re.IGNORECASE):
        raise InterfaceError(f"the target has more than one URL. {SEVERAL_IN_URL}")
    if "@" in query:
        raise InterfaceError(
            "an @ or ? in the URL's user, password or options must be percent-encoded"
        )

    hosts = location.rstrip("/")
    if not hosts or "/" in hosts:
        raise InterfaceError(
            "the URL must have a host and no path, as in http://host:4001/?option=value. "
            f"{SEVERAL_IN_URL}"
        )

    # If the host is invalid, the apparent query string may be part of a password, which must not
    # appear in an error message.
    parse_nodes(scheme, hosts, DEFAULT_PORT)

    options = {"scheme": scheme, "host": hosts}
    if credentials:
        user, colon, password = credentials.partition(":")
        options["user"] = unquote(user)
        if colon:
            options["password"] = unquote(password)
    return options, query


def split_query(query: str) -> dict[str, str]:
    """Return the text of each option in a query string."""
    # Ignoring `?autocommit`, like an empty option, would lose the writes of whoever meant "true".
    if any(part and "=" not in part for part in query.split("&")):
        raise InterfaceError(
            "a query parameter is not a valid URL option without a value: write option=value. A ? "
            "in the URL's password must be percent-encoded"
        )
    return dict(parse_qsl(query, keep_blank_values=True))


def split_password(url: str) -> tuple[str, str | None]:
    """Remove the password from a URL, and return `(url, password)`.

    The password is None if the URL has none. Raise InterfaceError if the URL is invalid.
    """
    password = split_url(url)[0].get("password")
    if password is None:
        return url, None

    scheme, _, rest = url.partition("://")
    credentials, _, location = rest.rpartition("@")
    user = credentials.partition(":")[0]
    return f"{scheme}://{user}@{location}", password


def parse_nodes(scheme: str, hosts: str, port: int) -> list[Node]:
    """Return the nodes of a node list in order, without duplicates."""
    nodes = [_node(scheme, address, port) for address in split_nodes(hosts)]
    return list(dict.fromkeys(nodes))


def _node(scheme: str, address: str, port: int) -> Node:
    try:
        host, explicit_port = split_address(address)
    except ValueError as error:
        raise InterfaceError(f"{error}. {SEVERAL_NODES}") from None

    if not isinstance(port, int) or not 0 < (explicit_port or port) < 65536:
        raise InterfaceError("port must be a number from 1 to 65535")
    return Node(scheme, host, explicit_port or port)


def check_path(path: str) -> None:
    """Raise InterfaceError if the path of a `file:` target is empty, or was meant as a URL."""
    if not path:
        raise InterfaceError("a file: target must include a path, such as file:app.db")
    if re.search(_URL_IN_PATH, path):
        raise InterfaceError(
            "the database path looks like a URL, so it was not opened as a file. To connect "
            "to a cluster, pass http://host:4001 as a str, without using pathlib or os.path. "
            f"{SEVERAL_IN_URL}"
        )


def split_embedded(target: str) -> tuple[str, str]:
    """Return the name of an embedded database, and the text of its `foreign_keys` option, if any."""
    name, _, text = target.partition("?foreign_keys=")
    if re.search(_OPTION_IN_FILE_NAME, name) or "&" in text:
        raise InterfaceError(
            "only foreign_keys=on or foreign_keys=off may follow the name of an embedded database: "
            "pass other options as keyword arguments. If the ? is part of an existing file's name, "
            "rename the file, and its -wal or -journal file if there is one"
        )
    return name, text
