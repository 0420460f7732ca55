"""Restore three nodes that run with the systemd unit's flags, as `load` and the guide advise."""

import re
import shlex
import subprocess
from contextlib import closing, suppress
from pathlib import Path

import pytest

import pyrqlite
from pyrqlite._cli import main
from pyrqlite._cluster.node_info import NodeInfo
from pyrqlite.admin._backup import raft_log
from tests.support.awkward_database import assert_nodes_have, copy_with_wal
from tests.support.pages import DOCS, Step, blocks, reader
from tests.support.rqlited import free_port, wait_until
from tests.support.secured import encrypted_nodes, systemd_nodes

HOSTS = ["127.0.0.1", "127.0.0.2", "127.0.0.3"]
PASSWORD = "change-me-1"


@pytest.mark.slow
@pytest.mark.cluster
@pytest.mark.every_case
@pytest.mark.parametrize("source", ["guide", "printed"])
def test_restore(
    source: str,
    rqlited_binary: Path,
    tmp_path: Path,
    original: Path,
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
) -> None:
    """The printed commands run with TLS and users, and without -fk."""
    monkeypatch.setattr(raft_log, "MAX_LOAD_BYTES", 1000)
    monkeypatch.setenv("RQLITE_PASSWORD", PASSWORD)
    http = free_port()
    raft = free_port()
    addresses = ",".join(f"{host}:{http}" for host in HOSTS)
    if source == "guide":
        file = "backup.db"
        node_flags = systemd_nodes()
        url = f"http://{addresses}"
    else:
        file = "Monday's backup.db"
        node_flags = [flags.replace("-fk ", "") for flags in encrypted_nodes()]
        url = f"https://admin:{PASSWORD}@{addresses}?ca_cert=cert.pem&timeout=50"
    copy_with_wal(original, Path(file))

    def here(text: str) -> str:
        text = text.replace(":4001", f":{http}").replace(":4002", f":{raft}")
        return text.replace("10.0.0.", "127.0.0.")

    def start(host: str) -> subprocess.Popen[bytes]:
        flags = here(node_flags[HOSTS.index(host)]).split()[:-1]
        node = subprocess.Popen([rqlited_binary, *flags, tmp_path / host])
        operator.stack.callback(node.wait)
        operator.stack.callback(node.kill)
        return node

    def members() -> list[NodeInfo]:
        with suppress(pyrqlite.OperationalError), closing(pyrqlite.connect(url)) as connection:
            return connection.admin.nodes(wait=1)
        return []

    def is_complete() -> bool:
        nodes = [node for node in members() if node.reachable]
        return len(nodes) == 3 and any(node.leader for node in nodes)

    with reader(tmp_path) as operator:
        processes = {host: start(host) for host in HOSTS}
        wait_until(is_complete, what="three nodes", seconds=60)
        with closing(pyrqlite.connect(url, autocommit=True)) as connection:
            connection.execute("CREATE TABLE damaged (a)")
        [leader] = [node.id for node in members() if node.leader]
        followers = [host for host in HOSTS if host != leader]

        if source == "guide":
            order = [leader, *followers]
            text = here("".join(blocks(DOCS / "backups.md", "bash")))
            text = re.sub(r"127\.0\.0\.(\d)", lambda found: order[int(found[1]) - 1], text)
            lines = text.splitlines()
        else:
            assert main(["load", url, file]) == 1
            output = capsys.readouterr().err
            assert PASSWORD not in output
            lines = [line.strip() for line in output.splitlines() if line.startswith("  ")]

        for line in lines:
            if line.startswith(("sudo systemctl restart", "# Restart")):
                for host in followers:
                    processes[host].terminate()
                    processes[host].wait()
                    start(host)
                url = url.replace(addresses, f"{leader}:{http}")
            elif shlex.split(line, comments=True):
                operator.follow(Step("", "sh", line))

        node_urls = [url.replace(f"{leader}:", f"{host}:") for host in (leader, *followers)]
        assert_nodes_have(node_urls, original)
