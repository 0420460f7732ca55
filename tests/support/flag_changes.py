"""Follow the manual's procedure for changing the nodes' flags."""

import os
import shlex
import subprocess
import sys

from tests.support.guides import DOCS
from tests.support.rqlited import NodeOptions, RqlitedCluster


def restart_nodes(cluster: RqlitedCluster, options: NodeOptions, *, kill: bool) -> None:
    for node in cluster.nodes:
        if kill:
            node.kill()
        else:
            node.terminate()

        node.options = options
        node.restart()
        cluster.wait_ready()


def procedure() -> str:
    page = (DOCS / "recover.md").read_text()
    return page.split("## Change the nodes' flags")[1].split("\n## ")[0]


def run_in_shell(command: str, password: str = "") -> subprocess.CompletedProcess[str]:
    """Run a command without a terminal, so that curl reads the password from its input."""
    function = f'pyrqlite() {{ {shlex.quote(sys.executable)} -m pyrqlite "$@"; }}'
    return subprocess.run(
        ["bash", "-c", f"{function}; {command}"],
        input=f"{password}\n",
        env={**os.environ, "RQLITE_PASSWORD": password},
        start_new_session=True,
        capture_output=True,
        text=True,
    )


def assert_succeeds(command: str, password: str = "") -> None:
    result = run_in_shell(command, password)
    assert result.returncode == 0, (command, result.stdout, result.stderr)


def change_flags(cluster: RqlitedCluster, options: NodeOptions, *, kill: bool) -> None:
    section = procedure()
    for number, node in enumerate(cluster.nodes, 1):
        section = section.replace(f"http://10.0.0.{number}:4001", node.url)

    for line in section.splitlines():
        is_for_missing_node = "http://10.0.0." in line
        if line.startswith("pyrqlite ") and not is_for_missing_node:
            assert_succeeds(line)
        elif "Restart the nodes" in line:
            restart_nodes(cluster, options, kill=kill)
