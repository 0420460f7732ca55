"""`check` and `export` report the triggers that need the owner's attention."""

import sqlite3
from contextlib import closing
from pathlib import Path

import pytest

from pyrqlite import Connection
from pyrqlite._cli import main
from pyrqlite._plan.determinism.pinning.trigger_text import text_to_create
from pyrqlite._sql.marked_text import MARK
from pyrqlite.admin import check
from pyrqlite.admin._diagnosis import rules
from tests.integration.driver.determinism.triggers.shapes import (
    AUDIT,
    BUMP,
    CLOCK_SHAPES,
    TOUCH,
    send,
    trigger,
)
from tests.support.twin import Twin


def report_version(monkeypatch: pytest.MonkeyPatch, version: str | None) -> None:
    """Make the nodes seem to run this release, or to hide theirs."""

    def versions(survey):
        return {member.id: version for member in survey.members if version}

    monkeypatch.setattr(rules, "node_versions", versions)


@pytest.mark.every_case
@pytest.mark.parametrize(
    ("version", "is_reported"), [("v10.11.2", False), ("v10.11.1", True), (None, True)]
)
def test_check_reports_pinned_triggers_unless_the_server_fixes_their_values(
    db: Connection,
    twin: Twin,
    monkeypatch: pytest.MonkeyPatch,
    version: str | None,
    is_reported: bool,
) -> None:
    send(db, twin, "autocommit", CLOCK_SHAPES["cascade"], [])
    report_version(monkeypatch, version)

    findings = check(twin.server_url, probes=False).findings

    assert any(finding.kind == "pinned" for finding in findings) == is_reported


@pytest.mark.parametrize("mode", ["autocommit", "imported autocommit"])
def test_check_names_every_table_that_can_fire_a_pinned_trigger(
    db: Connection, twin: Twin, mode: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    report_version(monkeypatch, "v10.2.7")
    ddl = [
        CLOCK_SHAPES["cascade"],
        "CREATE VIEW Stock AS SELECT * FROM item; CREATE TABLE invite (id);",
        trigger("DELETE FROM item", "INSTEAD OF DELETE ON stock", "through_view"),
        trigger("DELETE FROM part", "AFTER UPDATE OF n ON tally", "indirect"),
        trigger("INSERT INTO outbox (what) VALUES (1)", "AFTER INSERT ON invite", "token"),
        trigger("INSERT INTO words VALUES (new.what)", "AFTER INSERT ON trail", "harmless"),
    ]
    send(db, twin, mode, "".join(ddl), [])

    findings = check(twin.server_url, probes=False).findings

    [finding] = [finding for finding in findings if finding.kind == "pinned"]
    assert "must not write to Stock, invite, item, part, tally." in finding.problem
    assert not finding.is_error


def test_export_names_a_trigger_that_has_lost_its_marks(
    db: Connection, twin: Twin, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    formatted = (
        text_to_create(TOUCH.rstrip(";")).replace(MARK, "").replace("_pyrqlite_v", "_PYRQLITE_V")
    )
    mention = trigger("INSERT INTO words VALUES ('_pyrqlite_versions')")
    send(db, twin, "imported autocommit", AUDIT + mention + formatted, [BUMP])
    file = tmp_path / "export.db"

    assert main(["export", twin.server_url, str(file)]) == 0

    assert "will fail: touch. " in capsys.readouterr().err
    with closing(sqlite3.connect(file)) as plain:
        plain.executescript(f"DROP TRIGGER touch; {TOUCH}")
        assert plain.execute(BUMP).rowcount == 2
