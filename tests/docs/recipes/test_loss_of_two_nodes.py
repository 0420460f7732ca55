"""Follow the recovery guide after losing two nodes, using the systemd unit's rqlited flags."""

import shutil
import subprocess
from contextlib import closing, suppress
from pathlib import Path

import pytest

import pyrqlite
from pyrqlite._cli import main
from pyrqlite.admin import check
from tests.support.awkward_database import assert_nodes_have
from tests.support.pages import Step, blocks, reader, section
from tests.support.rqlited import free_port, wait_until
from tests.support.secured import systemd_nodes

# A node that replays this without foreign keys keeps the customer's sale.
TITLE = "Recover from the loss of two nodes"
CASCADE = "DELETE FROM customer WHERE id = 2"


@pytest.mark.slow
@pytest.mark.cluster
@pytest.mark.parametrize("has_restarted", [False, True])
def test_one_node_is_left(
    has_restarted: bool, rqlited_binary: Path, tmp_path: Path, original: Path
) -> None:
    http, raft = free_port(), free_port()
    addresses = [f"127.0.0.{number}:{http}" for number in (1, 2, 3)]
    save, list_nodes, wait, verify = blocks(section("recover.md", TITLE), "bash")

    def here(text: str) -> str:
        text = text.replace(":4001 ", f":{http} ").replace(":4002", f":{raft}")
        return text.replace("10.0.0.", "127.0.0.")

    def start(index: int) -> subprocess.Popen[bytes]:
        flags = here(systemd_nodes()[index]).split()[:-1]
        node = subprocess.Popen([rqlited_binary, *flags, tmp_path / str(index)])
        operator.stack.callback(node.wait)
        operator.stack.callback(node.kill)
        return node

    def connect(index: int) -> closing[pyrqlite.Connection]:
        url = f"http://{addresses[index]}"
        return closing(pyrqlite.connect(url, autocommit=True, level="none", discovery=False))

    def has_data(index: int) -> bool:
        with suppress(pyrqlite.OperationalError), connect(index) as connection:
            return connection.execute("SELECT id FROM sale ORDER BY id").fetchall() == [(1,), (5,)]
        return False

    def diagnosis() -> str:
        return " ".join(str(check(f"http://{','.join(addresses)}", probes=False, wait=2)).split())

    with reader(tmp_path) as operator:
        operator.ports["4001"] = str(http)
        nodes = [start(index) for index in range(3)]
        wait_until(lambda: "3 voters, node" in diagnosis(), what="a leader", seconds=60)
        assert main(["load", f"http://{addresses[0]}", str(original)]) == 0
        with connect(0) as connection:
            connection.execute(CASCADE)
        wait_until(lambda: has_data(0), what="the data")
        for index in (1, 2):
            nodes[index].kill()
            nodes[index].wait()
            shutil.rmtree(tmp_path / str(index))
        if has_restarted:
            nodes[0].kill()
            nodes[0].wait()
            start(0)

        # A node that is still opening its store has no leader either, but cannot list the members.
        wait_until(lambda: "3 voters, none leads" in diagnosis(), what="the loss of the leader")
        output = diagnosis()
        assert TITLE in output
        assert f"No node responds at {addresses[1]}, {addresses[2]}" in output.replace(
            "http://", ""
        )
        assert "pyrqlite remove" not in output

        operator.follow(Step("", "sh", here(save)))
        start(1)
        operator.follow(Step("", "sh", here(wait).replace(":4001;", f":{http};")))
        assert has_data(1)  # otherwise two empty nodes could form a quorum
        # The exit code reports that the third node is still missing.
        operator.follow(Step("", "sh", f"{here(list_nodes).strip()} || true"))
        assert "  leader  " in str(operator.printed)
        start(2)
        wait_until(lambda: has_data(2), what="the data on the third node", seconds=60)
        operator.follow(Step("", "sh", here(verify)))

        urls = [f"http://{address}" for address in addresses]
        assert_nodes_have(urls, original, [CASCADE])
        if not has_restarted:
            assert main(["load", urls[0], "rescue.db", "--yes"]) == 0
            assert_nodes_have(urls, original, [CASCADE])
