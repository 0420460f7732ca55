"""The steps of `pyrqlite prepare-upgrade`, with embedded servers as the cluster and the scratch nodes."""

import io
import json
from contextlib import closing, nullcontext

import pytest

import pyrqlite
from pyrqlite._cli import main, rehearsal, upgrade_steps
from pyrqlite._database.system_tables.stored_format import FORMAT, FORMAT_TABLE
from pyrqlite._plan.binding.system_table_names import VERSIONS, create
from pyrqlite.admin import Diagnosis, Finding
from pyrqlite.admin._backup import log_reset
from rqlite_embedded import EmbeddedServer, Options
from tests.support.clients import query
from tests.support.plain_http import post

UNCHANGED = "Nothing was changed."


@pytest.fixture
def url(monkeypatch):
    monkeypatch.setattr(log_reset, "_POLL_SECONDS", 0)
    diagnose(monkeypatch, upgrade_steps)
    with EmbeddedServer(None) as server:
        yield server.url


@pytest.fixture
def scratch(monkeypatch):
    diagnose(monkeypatch, rehearsal)
    with EmbeddedServer(None, Options(fk=True)) as server:
        monkeypatch.setattr(rehearsal, "LocalCluster", lambda *_, **__: nullcontext(server))
        yield server


def diagnose(monkeypatch, module, *findings):
    diagnosis = Diagnosis("One node.", findings, ("1",), ())
    monkeypatch.setattr(module, "check", lambda *_, **__: diagnosis)


def finding(kind, *, is_error=True):
    return Finding(kind, f"A problem with {kind}.", "A remedy.", is_error)


def is_prepared(url):
    """Return whether the database has the current format, and no mark of an old log."""
    [result] = post(url, "/db/query", [f"SELECT count(*) FROM {FORMAT_TABLE}"])["results"]
    return result.get("values") == [[0]]


def test_each_step_is_announced(url, capsys, monkeypatch):
    diagnose(monkeypatch, upgrade_steps, finding("old-log"), finding("foreign-keys"))

    assert main(["prepare-upgrade", url]) == 0

    assert is_prepared(url)
    assert capsys.readouterr().out.splitlines() == [
        "Checking the user's permissions on every node.",
        "No new program is tested, because --rqlited was not given.",
        "Checking the cluster.",
        "One node.",
        "note: A problem with foreign-keys.",
        f"Stopping the writes of releases before format {FORMAT}.",
        "Shortening every node's Raft log.",
        "No earlier write is left in the Raft log of 1 node.",
    ]


def test_older_releases_are_stopped_only_after_a_question(url, capsys, monkeypatch):
    post(url, "/db/execute", [create(VERSIONS)])
    keyboard = io.StringIO("n\n")
    keyboard.isatty = lambda: True
    monkeypatch.setattr("sys.stdin", keyboard)

    assert main(["prepare-upgrade", url]) == 1
    assert capsys.readouterr().out.endswith(f"{UNCHANGED}\n")
    assert not is_prepared(url)

    assert main(["prepare-upgrade", url, "--yes"]) == 0
    assert is_prepared(url)


@pytest.mark.parametrize("problem", [finding("down"), finding("no-backup", is_error=False)])
def test_damaged_or_unexamined_cluster_is_left_alone(url, capsys, monkeypatch, problem):
    diagnose(monkeypatch, upgrade_steps, problem)

    assert main(["prepare-upgrade", url]) == 1

    output = capsys.readouterr().out
    assert problem.problem in output
    assert output.endswith(f"{UNCHANGED}\n")
    assert not is_prepared(url)


def test_missing_permission_is_found_first(tmp_path, capsys):
    users = tmp_path / "users.json"
    users.write_text(json.dumps([{"username": "*", "perms": ["query", "execute", "status"]}]))

    with EmbeddedServer(None, Options(auth=str(users))) as server:
        assert main(["prepare-upgrade", server.url]) == 1
        assert not is_prepared(server.url)

    message = capsys.readouterr().err
    assert "snapshot permission" in message
    assert message.endswith(f"{UNCHANGED}\n")


def test_interrupted_command_must_be_repeated(url, capsys, monkeypatch):
    def interrupt(*_):
        raise KeyboardInterrupt

    monkeypatch.setattr(log_reset, "snapshot", interrupt)

    assert main(["prepare-upgrade", url]) == 130
    assert "Do not restart or add a node" in capsys.readouterr().err


def test_new_program_runs_the_sample_writes(url, scratch, capsys):
    assert main(["prepare-upgrade", url, "--rqlited", "new/rqlited"]) == 0

    output = capsys.readouterr().out
    assert "Testing new/rqlited on three scratch nodes." in output
    assert output.endswith("Upgrade one node, and run this command again before the next.\n")
    with closing(pyrqlite.connect(scratch.url)) as connection:
        assert query(connection, "SELECT body FROM note") == [("milk",)] * 3
        assert next(iter(connection.changes()), None) is not None  # the tables are tracked


def test_an_index_that_needs_reindex_stops_it(url, scratch, capsys, monkeypatch):
    found = (["by_day"], ["by_place (no such function: area)"])
    monkeypatch.setattr(upgrade_steps, "changed_indexes", lambda *_: found)

    assert main(["prepare-upgrade", url, "--rqlited", "new/rqlited"]) == 1

    output = capsys.readouterr().out
    assert "The index by_day needs REINDEX" in output
    assert "note: The index by_place (no such function: area) could not be examined" in output
    assert not is_prepared(url)


def test_wrong_result_of_the_sample_writes_stops_it(url, scratch, capsys, monkeypatch):
    monkeypatch.setattr(rehearsal, "_STATEMENTS", ())

    assert main(["prepare-upgrade", url, "--rqlited", "new/rqlited"]) == 1

    *_, problem, advice = capsys.readouterr().out.splitlines()
    assert "instead of (3, 3)" in problem
    assert advice.startswith("Do not upgrade")
    assert not is_prepared(url)


def test_embedded_database_needs_no_preparation(capsys):
    assert main(["prepare-upgrade", ":memory:"]) == 1
    assert "has no Raft log" in capsys.readouterr().err


def test_help_lists_the_permissions(capsys):
    with pytest.raises(SystemExit, match="0"):
        main(["prepare-upgrade", "--help"])

    assert "query, execute, status and snapshot" in " ".join(capsys.readouterr().out.split())
