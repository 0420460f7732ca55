"""Run HAProxy with the configuration in examples/deploy."""

import shutil
import socket
import subprocess
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

import pytest

from tests.support.guides import DEPLOYMENT_FILES
from tests.support.rqlited import RqlitedNode, free_port, wait_until

HAPROXY = shutil.which("haproxy") or shutil.which("/usr/sbin/haproxy")
needs_haproxy = pytest.mark.skipif(HAPROXY is None, reason="haproxy is not installed")


def configuration(
    address: str, nodes: Sequence[str], ca: Path | None = None, client_cert: Path | None = None
) -> str:
    """Adapt the example's configuration to these `host:port` addresses, with TLS if `ca` is given."""
    text = (DEPLOYMENT_FILES / "haproxy.cfg").read_text()
    for number, own in zip((10, 1, 2, 3), (address, *nodes), strict=True):
        text = text.replace(f"10.0.0.{number}:4001", own)
    if ca is not None:
        text = text.replace("mode http", "mode tcp")
        text = text.replace("default-server", f"default-server check-ssl ca-file {ca}")
    if client_cert is not None:
        text = text.replace("default-server", f"default-server crt {client_cert}")
    return text


@contextmanager
def running_haproxy(
    nodes: Sequence[RqlitedNode], directory: Path, port: int | None = None
) -> Iterator[str]:
    """Start HAProxy in front of three nodes and yield its URL."""
    port, tls, file = port or free_port(), nodes[0].options.tls, directory / "haproxy.cfg"
    addresses = [node.http_address for node in nodes]

    client_cert = None
    if tls and tls.verify_client:
        client_cert = directory / "haproxy.pem"
        client_cert.write_text(tls.cert.read_text() + tls.key.read_text())

    ca = tls.ca if tls else None
    file.write_text(configuration(f"127.0.0.1:{port}", addresses, ca, client_cert))

    def listens() -> bool:
        assert process.poll() is None, "haproxy has refused its configuration"
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", port)) == 0

    with subprocess.Popen([str(HAPROXY), "-db", "-f", file]) as process:
        try:
            wait_until(listens, what="haproxy listens")
            yield f"{'https' if tls else 'http'}://127.0.0.1:{port}"
        finally:
            process.kill()
