"""Run nginx as a TLS reverse proxy in front of each node."""

import shutil
import socket
import subprocess
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

from tests.support.rqlited import RqlitedNode, TLSFiles, wait_until

NGINX = shutil.which("nginx") or shutil.which("/usr/sbin/nginx")
NGINX_PORT = 14903
_CONFIGURATION = """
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
_SERVER = "server {{ listen {node.host}:{port} ssl; location / {{ proxy_pass {node.url}; }} }}"


@contextmanager
def running_nginx(nodes: Sequence[RqlitedNode], tls: TLSFiles, directory: Path) -> Iterator[None]:
    """Forward NGINX_PORT on each node's own address to that node."""
    servers = [_SERVER.format(node=node, port=NGINX_PORT) for node in nodes]
    file = directory / "nginx.conf"
    file.write_text(_CONFIGURATION.format(tls=tls, servers="\n".join(servers)))

    def listens() -> bool:
        assert process.poll() is None, "nginx has refused its configuration"
        with socket.socket() as probe:
            return probe.connect_ex((nodes[-1].host, NGINX_PORT)) == 0

    with subprocess.Popen([str(NGINX), "-p", directory, "-c", file]) as process:
        try:
            wait_until(listens, what="nginx listens")
            yield
        finally:
            process.kill()
