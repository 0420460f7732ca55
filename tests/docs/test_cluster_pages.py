"""The manual's configuration files parse, use valid rqlited flags, and form a cluster."""

import ast
import json
import re
import shlex
import subprocess
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path

import pytest
import yaml

import pyrqlite
from pyrqlite.local_cluster import _QUEUE_RETRY
from tests.support.download_rqlited import TESTED_VERSION
from tests.support.pages import DEPLOYMENT_FILES, DOCS, steps
from tests.support.rqlited import free_port, wait_until
from tests.support.secured import encrypted_nodes, for_this_rqlited, systemd_nodes

NOT_SERVER_FLAGS = {
    "-bail",  # the sqlite3 shell
    "-dc",  # xz
    "-dcf",  # gzip
    *("-delete", "-mmin", "-name"),  # find
    *("-addext", "-days", "-keyout", "-newkey", "-nodes", "-out", "-pkeyopt", "-subj"),  # openssl
    *("-journal", "-pyrqlite-download", "-pyrqlite-lock", "-shm", "-wal"),  # files
}
NODE_FILES = [
    DEPLOYMENT_FILES / name for name in ("rqlited.service", "compose.yaml", "kubernetes.yaml")
]


def compose_nodes() -> list[str]:
    text = (DEPLOYMENT_FILES / "compose.yaml").read_text()
    services = yaml.safe_load(text)["services"]
    # The arguments that the Docker image adds.
    return [
        f"-node-id {name} -http-addr {name}:4001 -raft-addr {name}:4002 "
        + for_this_rqlited(" ".join([*service["command"], "data"]))
        for name, service in services.items()
        if name.startswith("rqlite")
    ]


@pytest.mark.cluster
@pytest.mark.parametrize("nodes", [systemd_nodes, encrypted_nodes, compose_nodes])
def test_nodes_find_each_other(
    nodes: Callable[[], list[str]],
    rqlited_binary: Path,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Each node uses its own loopback address: 127.0.0.1, 127.0.0.2 or 127.0.0.3."""
    monkeypatch.chdir(tmp_path)
    ports = {"4001": str(free_port()), "4002": str(free_port())}
    with ExitStack() as stack:
        for number, arguments in enumerate(nodes(), 1):
            here = re.sub(r"\b(10\.0\.0\.|rqlite)(?=\d)", "127.0.0.", arguments)
            here = re.sub(r"\b400[12]\b", lambda found: ports[found[0]], here)
            flags = [*shlex.split(here)[:-1], str(tmp_path / str(number))]
            log = stack.enter_context((tmp_path / f"{number}.log").open("wb"))
            node = subprocess.Popen([rqlited_binary, *flags], stdout=log, stderr=log)
            stack.callback(node.wait)
            stack.callback(node.kill)
        secure = nodes is encrypted_nodes
        connection = pyrqlite.connect(
            f"{'https' if secure else 'http'}://127.0.0.1:{ports['4001']}",
            user="app" if secure else None,
            password="change-me-2" if secure else None,
            ca_cert="cert.pem" if secure else None,
            timeout=5,
        )
        stack.callback(connection.close)

        def all_reachable() -> bool:
            try:
                return sum(node.reachable for node in connection.admin.nodes()) == 3
            except pyrqlite.Error:
                return False

        wait_until(all_reachable, what="three nodes", seconds=60)


def test_guides_leave_automatic_vacuum_off() -> None:
    texts = [file.read_text() for file in NODE_FILES]
    texts += [step.text for page in ("deploy.md", "cluster.md") for step in steps(DOCS / page)]
    assert "-auto-vacuum-int" not in "".join(texts)


def test_deployment_files_retry_queued_writes() -> None:
    for file in NODE_FILES:
        retries = re.findall(r"(-write-queue-retry)[ =](\d+)", file.read_text())
        assert retries == [_QUEUE_RETRY], file


def test_pages_install_the_release_of_make_rqlited() -> None:
    root = DOCS.parent
    installs = re.compile(r"(?:VERSION=|rqlite/rqlite:|/releases/download/|:4001  )v?(\d[\d.]+)")
    releases = {
        page.stem: set(found)
        for page in [root / "README.md", *DOCS.glob("*.md"), *NODE_FILES]
        if (found := installs.findall(page.read_text(encoding="utf-8")))
    }

    pages = ("deploy", "compose", "kubernetes")
    assert releases == {page: {TESTED_VERSION.removeprefix("v")} for page in pages}


@pytest.mark.slow
@pytest.mark.rqlited
@pytest.mark.since(10, 11, 2, reason="the pages name flags that older servers lack")
def test_mentioned_flags_exist(rqlited_binary: Path) -> None:
    """Pages and messages name only real flags, and never refer to flags without naming them."""
    help_text = subprocess.run([rqlited_binary, "-h"], capture_output=True, text=True).stderr
    known = {*re.findall(r"^  (-[\w-]+)", help_text, re.MULTILINE), *NOT_SERVER_FLAGS}

    root = DOCS.parent
    pages = [root / "README.md", *DOCS.glob("*.md"), *DEPLOYMENT_FILES.iterdir()]
    texts = {page: page.read_text() for page in pages}
    del texts[root / "docs" / "embedded.md"]  # the embedded server has its own flags
    for package in ("pyrqlite", "django_rqlite", "sqlalchemy_rqlite"):
        for file in root.glob(f"{package}/**/*.py"):
            constants = [
                n for n in ast.walk(ast.parse(file.read_text())) if type(n) is ast.Constant
            ]
            texts[file] = "\n".join(n.value for n in constants if isinstance(n.value, str))

    for file, text in texts.items():
        assert set(re.findall(r"(?: |[\s(]`)(-[a-z][a-z-]*[a-z])(?![\w-])", text)) <= known, file
        assert "with rqlited's flags" not in text, file


def test_kubernetes(rqlited_binary: Path) -> None:
    text = (DEPLOYMENT_FILES / "kubernetes.yaml").read_text()
    kinds = {document["kind"]: document for document in yaml.safe_load_all(text)}
    assert set(kinds) == {"Service", "StatefulSet", "PodDisruptionBudget"}
    [container] = kinds["StatefulSet"]["spec"]["template"]["spec"]["containers"]
    help_text = subprocess.run([rqlited_binary, "-h"], capture_output=True, text=True).stderr
    for argument in for_this_rqlited(" ".join(container["args"])).split():
        flag, _, value = argument.partition("=")
        assert re.search(rf"^  {flag}\b", help_text, re.MULTILINE), flag
        if flag == "-disco-config":
            assert json.loads(value) == {"name": kinds["Service"]["metadata"]["name"]}
