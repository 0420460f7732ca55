"""Node addresses and their parsing.

Error messages never quote the input, because a malformed address may contain a password.
"""

import re
from contextlib import suppress
from ipaddress import IPv6Address
from typing import NamedTuple
from urllib.parse import urlsplit

__all__ = ["Node"]

SEVERAL_NODES = "For several nodes, write host1:4001,host2:4001"
# SQLAlchemy URLs put node lists in brackets. The comma distinguishes a list from an IPv6 address.
_BRACKETED_NODES = re.compile(r"\[([^\[\]]*,[^\[\]]*)\]")
_ADDRESS = re.compile(r"([\w.-]+|\[[\w.:%-]+\])(:\d*)?")
_URL = re.compile(r"(https?)://(?:[^/?#]*@)?([^/?#@]*)(?:[/?#][^@]*)?", re.IGNORECASE)


class Node(NamedTuple):
    """A node's HTTP address.

    Attributes:
        scheme: `http`, `https`, or `embedded` for the in-process server.
        host: The host name or IP address.
        port: The HTTP port.
    """

    scheme: str
    host: str
    port: int

    def __str__(self) -> str:
        if self.scheme == "embedded":
            return "the embedded server"
        return f"{self.scheme}://{self.netloc}"

    @property
    def netloc(self) -> str:
        """`host:port`, with brackets around an IPv6 address."""
        host = f"[{self.host}]" if ":" in self.host else self.host
        return f"{host}:{self.port}"


EMBEDDED = Node("embedded", "", 0)


def split_nodes(nodes: str) -> list[str]:
    """Split a comma-separated list of addresses. The whole list may be enclosed in brackets."""
    bracketed = _BRACKETED_NODES.fullmatch(nodes)
    if bracketed:
        nodes = bracketed[1]
    return [address.strip() for address in nodes.split(",")]


def split_address(address: str) -> tuple[str, int | None]:
    """Parse `host`, `host:port`, `[IPv6]:port` or `IPv6`. Raise ValueError if malformed."""
    if address.count(":") > 1 and "[" not in address:
        address = f"[{address}]"

    with suppress(ValueError):
        parts = urlsplit(f"//{address}")
        if _ADDRESS.fullmatch(address) and parts.hostname and parts.port != 0:
            if "[" in address:
                IPv6Address(parts.hostname)  # urlsplit also accepts future address formats
            return parts.hostname, parts.port

    raise ValueError(
        "the address must have the form host, host:port or [address]:port, with a port from 1 to "
        "65535"
    )


def node_from_url(url: str) -> Node:
    """Return the node in a URL, such as a Location header. Raise ValueError if malformed."""
    match = _URL.fullmatch(url)
    if match is None:
        raise ValueError("not a valid node URL")

    scheme = match[1].lower()
    host, port = split_address(match[2])
    if port is None:
        port = 443 if scheme == "https" else 80
    return Node(scheme, host, port)
