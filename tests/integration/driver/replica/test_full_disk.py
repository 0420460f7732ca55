"""Reads fall back to the cluster while the replica's disk is full."""

import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.servers import RunningServer

ON_FULL_DISK = (
    'mount -t tmpfs -o size=64k none "$0" && head -c 65536 /dev/zero > "$0/x" && exec "$@"'
)
APPLICATION = """
import sys, pyrqlite
connection = pyrqlite.connect(sys.argv[1], autocommit=True, replica=sys.argv[2])
connection.execute("CREATE TABLE page (id INTEGER PRIMARY KEY)")
for count in range(3):
    assert connection.execute("SELECT count(*) FROM page").fetchone() == (count,)
    assert not connection.replica.wait(timeout=0.3)
    connection.execute("INSERT INTO page DEFAULT VALUES")
"""


@pytest.mark.slow
def test_new_replica_does_not_kill_the_process(server: RunningServer, tmp_path: Path) -> None:
    prefix = ["unshare", "-rm", "sh", "-c", ON_FULL_DISK, str(tmp_path)]
    if not shutil.which("unshare") or subprocess.run([*prefix, "true"], check=False).returncode:
        pytest.skip("cannot mount a tmpfs in a user namespace")
    command = [sys.executable, "-c", APPLICATION, server.url, str(tmp_path / "replica.db")]
    subprocess.run([*prefix, *command], check=True, timeout=60)
