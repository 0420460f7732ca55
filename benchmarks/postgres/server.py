"""Run a local PostgreSQL primary with two standbys, one of which must acknowledge each commit."""

import os
import pwd
import shutil
import signal
import socket
import subprocess
import tempfile
import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import Any

import psycopg

from benchmarks.replica.proxy import with_latency

_HOST = "127.0.0.1"
_HAS_QUORUM = "SELECT count(*) = {} FROM pg_stat_replication WHERE sync_state = 'quorum'"


def find_programs() -> Path | None:
    """Find the directory with PostgreSQL's executables, which Debian does not put on the PATH."""
    if executable := shutil.which("postgres"):
        return Path(executable).resolve().parent
    return max(
        (path.parent for path in Path("/usr/lib/postgresql").glob("*/bin/postgres")), default=None
    )


@contextmanager
def postgres(programs: Path, delays: Sequence[float] = (0, 0)) -> Iterator[str]:
    """Start the servers, and yield the URL of the primary.

    `delays` holds the round trip time between each standby and the primary, in seconds. If it is
    empty, the primary runs alone.
    """
    with ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="postgres-")))
        options: dict[str, Any] = {"cwd": folder, "stdout": subprocess.DEVNULL}
        if os.geteuid() == 0:  # PostgreSQL does not run as root
            nobody = pwd.getpwnam("nobody")
            options |= {"user": nobody.pw_uid, "group": nobody.pw_gid, "extra_groups": []}
            os.chown(folder, nobody.pw_uid, nobody.pw_gid)

        def start(maker: str, *arguments: str) -> str:
            port = _free_port()
            data = f"--pgdata={port}"
            subprocess.run([programs / maker, data, "--no-sync", *arguments], check=True, **options)
            settings = [
                f"--port={port}",
                f"--listen_addresses={_HOST}",
                "--unix_socket_directories=",
                "--log_min_messages=panic",
            ]
            if delays:
                settings.append("--synchronous_standby_names=ANY 1 (*)")
            process = subprocess.Popen([programs / "postgres", f"-D{port}", *settings], **options)
            stack.enter_context(process)
            stack.callback(process.send_signal, signal.SIGQUIT)
            url = f"postgresql://postgres@{_HOST}:{port}"
            _wait_until(url, "SELECT true")
            return url

        primary = start("initdb", "--username=postgres", "--auth=trust", "-EUTF8", "--no-locale")
        for delay in delays:
            source = stack.enter_context(with_latency(primary, delay)) if delay else primary
            start("pg_basebackup", "-d", source, "--write-recovery-conf", "--checkpoint=fast")
        _wait_until(primary, _HAS_QUORUM.format(len(delays)))
        yield primary


def _free_port() -> int:
    with socket.create_server((_HOST, 0)) as listener:
        return int(listener.getsockname()[1])


def _wait_until(url: str, query: str) -> None:
    for _ in range(600):
        with suppress(psycopg.OperationalError), psycopg.connect(url) as connection:
            if connection.execute(query).fetchone() == (True,):
                return
        time.sleep(0.1)
    raise TimeoutError(f"{url} timed out after 60 s waiting for: {query}")
