"""Starting a local development cluster, from Python and from the command line."""

import os
import platform
import re
import signal
import socket
import subprocess
import sys
from contextlib import closing
from pathlib import Path

import pytest

import pyrqlite
from pyrqlite.local_cluster import LocalCluster, _free_ports, find_rqlited, how_to_install


@pytest.mark.cluster
def test_start_logs_no_failed_nodes(caplog: pytest.LogCaptureFixture) -> None:
    with LocalCluster(2):
        assert caplog.messages == []


@pytest.mark.cluster
def test_data_survives_a_killed_leader(rqlite_cluster: LocalCluster) -> None:
    leader = rqlite_cluster.leader
    assert leader is not None
    with closing(pyrqlite.connect(rqlite_cluster.url, autocommit=True)) as connection:
        connection.execute("CREATE TABLE t (a)")
        leader.kill()
        connection.execute("INSERT INTO t VALUES (1)")
        leader.start()
        assert connection.execute("SELECT a FROM t").fetchall() == [(1,)]


@pytest.mark.cluster
def test_refuses_flags_that_would_change_log_replay(tmp_path: Path) -> None:
    port = _free_ports(2)
    for flags in ["-fk"], []:
        with LocalCluster(1, tmp_path, port, flags) as cluster:
            assert cluster.leader is not None

    with (
        pytest.raises(pyrqlite.OperationalError, match="written without -extensions-path"),
        LocalCluster(1, tmp_path, port, ["-extensions-path=vec0.so"]),
    ):
        pass


@pytest.mark.cluster
def test_keeps_its_data(tmp_path: Path) -> None:
    port = _free_ports(6)
    for _ in range(2):
        with (
            LocalCluster(directory=tmp_path, port=port) as cluster,
            closing(pyrqlite.connect(cluster.url, autocommit=True)) as connection,
        ):
            connection.execute("CREATE TABLE IF NOT EXISTS t (a)")
            connection.execute("INSERT INTO t VALUES (1)")
            count = connection.execute("SELECT count(*) FROM t").fetchone()
    assert count == (2,)


@pytest.mark.cluster
def test_command() -> None:
    command = [sys.executable, "-m", "pyrqlite", "cluster", "--port", str(_free_ports(6))]
    finished = subprocess.run(
        command, input="3\n3\nq\n", capture_output=True, text=True, timeout=60
    )
    assert finished.returncode == 0, finished.stderr

    lines = [line.split() for line in finished.stdout.splitlines() if line.startswith("  3")]
    assert len(lines) == 3
    assert [line[-1] for line in lines].count("killed") == 1


def test_port_in_use(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("RQLITED_PATH", sys.executable)
    with (
        socket.create_server(("127.0.0.1", 0)) as other,
        pytest.raises(pyrqlite.OperationalError, match="is in use"),
        LocalCluster(port=other.getsockname()[1]),
    ):
        pass


def test_runs_the_chosen_program(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("RQLITED_PATH", "is not used")
    with (
        pytest.raises(pyrqlite.OperationalError, match=r"(?i)node 1 logged: unknown option"),
        LocalCluster(1, program=sys.executable),
    ):
        pass


@pytest.mark.every_case
@pytest.mark.skipif(sys.platform == "win32", reason="needs a POSIX shell")
@pytest.mark.parametrize(
    ("usage", "expected"),
    [("-write-queue-retry int", "-write-queue-retry 3600 -fk"), ("-write-queue-tx", "-fk")],
)
def test_queue_retries_if_rqlited_has_the_flag(tmp_path: Path, usage: str, expected: str) -> None:
    program = tmp_path / "rqlited"
    program.write_text(f'#!/bin/sh\n[ "$1" = -h ] && echo {usage} >&2 || echo "$@"\n')
    program.chmod(0o755)

    with (
        pytest.raises(pyrqlite.OperationalError, match=rf"-raft-addr \S+ {expected} /"),
        LocalCluster(1, flags=["-fk"], program=program),
    ):
        pass


def test_chosen_program_does_not_exist(tmp_path: Path) -> None:
    with pytest.raises(pyrqlite.InterfaceError, match="rqlited is not an executable file"):
        LocalCluster(program=tmp_path / "rqlited")


def test_no_nodes() -> None:
    with pytest.raises(pyrqlite.InterfaceError, match="at least one node"):
        LocalCluster(0)


@pytest.mark.slow
@pytest.mark.cluster
def test_command_cleans_up_if_its_terminal_is_closed(
    tmp_path: Path, request: pytest.FixtureRequest
) -> None:
    # Under nohup, the child would inherit the ignored signal. Handlers are not inherited.
    before = signal.signal(signal.SIGHUP, lambda *_: None)
    request.addfinalizer(lambda: signal.signal(signal.SIGHUP, before))
    command = [sys.executable, "-m", "pyrqlite", "cluster", "--nodes=1", f"--port={_free_ports(2)}"]
    environment = {**os.environ, "TMPDIR": str(tmp_path)}
    with subprocess.Popen(
        command,
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        env=environment,
        start_new_session=True,
    ) as process:
        assert process.stdout is not None
        assert process.stdout.readline().startswith(b"Connect to")
        assert b"temporary" in process.stdout.readline()
        process.send_signal(signal.SIGHUP)
        process.wait(30)
    with pytest.raises(ProcessLookupError):
        os.killpg(process.pid, signal.SIGKILL)
    assert list(tmp_path.iterdir()) == []


def test_rqlited_is_not_installed(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("PATH", "")
    monkeypatch.delenv("RQLITED_PATH", raising=False)
    with pytest.raises(pyrqlite.InterfaceError, match=re.escape(how_to_install())):
        LocalCluster()


def test_rqlited_path_does_not_exist(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.setenv("RQLITED_PATH", str(tmp_path / "rqlited"))
    with pytest.raises(pyrqlite.InterfaceError, match="RQLITED_PATH"):
        find_rqlited()


@pytest.mark.parametrize(
    ("system", "machine", "command"),
    [
        ("Linux", "x86_64", "linux-amd64.tar.gz"),
        ("Linux", "aarch64", "linux-arm64.tar.gz"),
        ("Darwin", "arm64", "brew install rqlite"),
        ("Windows", "AMD64", "rqlite/releases, "),
    ],
)
def test_install_instructions_match_the_platform(
    monkeypatch: pytest.MonkeyPatch, system: str, machine: str, command: str
) -> None:
    monkeypatch.setattr(platform, "system", lambda: system)
    monkeypatch.setattr(platform, "machine", lambda: machine)
    assert command in how_to_install()


def test_refuses_to_start_without_its_extensions(tmp_path: Path) -> None:
    (tmp_path / "node-1").mkdir()
    (tmp_path / "flags").write_text("-extensions-path")
    cluster = LocalCluster(1, tmp_path, _free_ports(2), program=sys.executable)

    with pytest.raises(pyrqlite.OperationalError, match="written with -extensions-path"):
        cluster.start()
