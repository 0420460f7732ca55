"""Run HAProxy with the configuration in examples/deploy, or nginx in front of each node."""

import shutil
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

import pytest

from tests.support.background import Process
from tests.support.pages import DEPLOYMENT_FILES
from tests.support.rqlited import RqlitedNode, TLSFiles, free_port

HAPROXY = shutil.which("haproxy") or shutil.which("/usr/sbin/haproxy")
needs_haproxy = pytest.mark.skipif(HAPROXY is None, reason="haproxy is not installed")

NGINX = shutil.which("nginx") or shutil.which("/usr/sbin/nginx")
NGINX_PORT = 14903
_NGINX_FILE = """
daemon off;
master_process off;
pid nginx.pid;
error_log nginx.log;
events {{}}
http {{
    access_log off;
    client_body_temp_path nginx;
    proxy_temp_path nginx;
    fastcgi_temp_path nginx;
    uwsgi_temp_path nginx;
    scgi_temp_path nginx;
    ssl_certificate {tls.cert};
    ssl_certificate_key {tls.key};
    proxy_ssl_certificate {tls.cert};
    proxy_ssl_certificate_key {tls.key};
    {servers}
}}
"""
_NGINX_SERVER = "server {{ listen {0.host}:{1} ssl; location / {{ proxy_pass {0.url}; }} }}"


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

    with Process([HAPROXY, "-db", "-f", file], directory / "haproxy.log") as process:
        process.wait_for_port(port)
        yield f"{'https' if tls else 'http'}://127.0.0.1:{port}"


@contextmanager
def running_nginx(nodes: Sequence[RqlitedNode], tls: TLSFiles, directory: Path) -> Iterator[None]:
    """Forward NGINX_PORT on each node's own address to that node, with TLS on both sides."""
    servers = [_NGINX_SERVER.format(node, NGINX_PORT) for node in nodes]
    file = directory / "nginx.conf"
    file.write_text(_NGINX_FILE.format(tls=tls, servers="\n".join(servers)))

    with Process([NGINX, "-p", directory, "-c", file], directory / "nginx.log") as process:
        process.wait_for_port(NGINX_PORT, nodes[-1].host)
        yield
