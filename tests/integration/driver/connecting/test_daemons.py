"""A forked process does not hang, and the driver never touches descriptors that a daemon reuses."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.servers import RunningServer

pytestmark = pytest.mark.skipif(not hasattr(os, "fork"), reason="needs fork")

DAEMON = """
import gc, os, sys, pyrqlite
url, path, steps = sys.argv[1:]
connection = pyrqlite.connect(url, autocommit=True)
connection.execute("SELECT 1")
if "close" in steps:
    connection.close()
if "fork" in steps and (child := os.fork()):
    sys.exit(os.waitpid(child, 0)[1] != 0)
os.closerange(3, 256)
files = [open(path, "a") for _ in range(8)]
if "close" in steps:
    connection = pyrqlite.connect(url, autocommit=True)
assert connection.execute("SELECT 2").fetchall() == [(2,)]
connection.close()
del connection
gc.collect()
for file in files:
    file.write("x")
"""
FORK_DURING_IMPORT = """
import os, signal, sys, threading, pyrqlite
importing, forking = threading.Event(), threading.Event()

class SlowImport:
    def find_spec(self, name, *_):
        if name == "apsw" and not importing.is_set():
            import importlib.machinery
            spec = importlib.machinery.PathFinder.find_spec(name)
            load = spec.loader.exec_module
            spec.loader.exec_module = lambda module: (importing.set(), forking.wait(), load(module))
            return spec

def write():
    connection = pyrqlite.connect(sys.argv[1])
    connection.execute("CREATE TABLE IF NOT EXISTS forked(n)")
    connection.execute("INSERT INTO forked VALUES (1)")
    connection.rollback()

sys.meta_path.insert(0, SlowImport())
os.register_at_fork(before=forking.set)
threading.Thread(target=write).start()
assert importing.wait(60)
if child := os.fork():
    sys.exit(os.waitpid(child, 0)[1] != 0)
signal.alarm(30)
write()
os._exit(0)
"""


@pytest.mark.parametrize("steps", ["close", "fork", "close fork", ""])
@pytest.mark.slow
def test_reused_descriptors_are_left_alone(
    embedded_server: RunningServer, tmp_path: Path, steps: str
) -> None:
    report = tmp_path / "report"
    subprocess.run([sys.executable, "-c", DAEMON, embedded_server.url, report, steps], check=True)
    assert report.read_text() == "x" * 8


def test_a_fork_waits_for_an_import_of_another_thread(embedded_server: RunningServer) -> None:
    subprocess.run([sys.executable, "-c", FORK_DURING_IMPORT, embedded_server.url], check=True)
