"""`check` detects each missing server behaviour, and its probes leave the server unchanged."""

import re
from collections.abc import Callable
from typing import Any

import pytest

from pyrqlite._plan.determinism.pinning import clock_calls
from pyrqlite.admin import Diagnosis, check
from pyrqlite.admin._diagnosis.server_assumptions import BEHAVIOURS
from rqlite_embedded._api import statements
from rqlite_embedded._store import execution, writer
from rqlite_embedded._store.session import SqliteSession
from rqlite_embedded._wire.body import RequestStatement
from rqlite_embedded._wire.results import ExecuteResult
from tests import ROOT
from tests.integration.admin.staged import Stage, kinds
from tests.support.plain_http import post
from tests.support.rqlited import RqlitedNode
from tests.support.servers import NodeFactory

Fault = Callable[[pytest.MonkeyPatch], None]
NAMES = [behaviour.name for behaviour in BEHAVIOURS]


def with_calls(change: Callable[[execution.StatementBatch], object]) -> Fault:
    def install(patch: pytest.MonkeyPatch) -> None:
        usual = statements._build_batch

        def changed(*arguments: Any) -> execution.StatementBatch:
            call = usual(*arguments)
            change(call)
            return call

        patch.setattr(statements, "_build_batch", changed)

    return install


def with_statements(change: Callable[[RequestStatement], RequestStatement]) -> Fault:
    return with_calls(lambda call: setattr(call, "statements", list(map(change, call.statements))))


def replace_in_statements(pattern: str, text: str) -> Fault:
    return with_statements(
        lambda statement: RequestStatement(re.sub(pattern, text, statement.sql), statement.args)
    )


def blobs_as_texts(statement: RequestStatement) -> RequestStatement:
    values = [
        argument.hex() if isinstance(argument, bytes) else argument for argument in statement.args
    ]
    return RequestStatement(statement.sql, type(statement.args)(values))


def without_counts(patch: pytest.MonkeyPatch) -> None:
    usual = SqliteSession.execute

    def execute(session: SqliteSession, statement: RequestStatement, **options: bool) -> object:
        result = usual(session, statement, **options)
        return ExecuteResult() if "SAVEPOINT" in statement.sql else result

    patch.setattr(SqliteSession, "execute", execute)


def keeps_second_transaction(patch: pytest.MonkeyPatch) -> None:
    usual = execution.run_writes

    def run(session: SqliteSession, call: execution.StatementBatch, *others: Any) -> object:
        if [statement.sql for statement in call.statements] == ["COMMIT; BEGIN IMMEDIATE"]:
            session.control("BEGIN")
            raise execution.BatchError("transaction has already been committed")
        return usual(session, call, *others)

    patch.setattr(writer, "run_writes", run)


FAULTS: list[tuple[str, Fault]] = [
    ("values", with_statements(blobs_as_texts)),
    ("rollback", with_calls(lambda call: setattr(call, "transaction", False))),
    ("rollback", replace_in_statements("^CREATE TABLE .*", r"\g<0>; COMMIT; BEGIN")),
    ("continue after error", with_calls(lambda call: setattr(call, "roll_back_on_error", True))),
    ("several statements", replace_in_statements("(?<=.);.*", "")),
    ("counts", without_counts),
    ("returning", replace_in_statements("(?<=RETURNING 1);.*", "")),
    ("no rewriting", replace_in_statements(r'(?<!")random\(\)', "4")),
    ("commit", replace_in_statements("^COMMIT; BEGIN IMMEDIATE", "SELECT 1")),
    ("commit", replace_in_statements("^COMMIT; BEGIN IMMEDIATE", "REFUSED")),
    ("commit", keeps_second_transaction),
    ("chain", replace_in_statements("^BEGIN IMMEDIATE", "REFUSED")),
    ("chain", replace_in_statements("^ROLLBACK", "REFUSED")),
    ("foreign keys", replace_in_statements("PRAGMA foreign_keys = OFF", "SELECT 1")),
    ("foreign keys", replace_in_statements("PRAGMA foreign_keys = ON", "REFUSED")),
]


def failed_behaviours(diagnosis: Diagnosis) -> list[str]:
    return [re.findall('"(.*?)"', error.problem)[0] for error in diagnosis.errors]


def state(url: str) -> list[Any]:
    """Return the write connection's schema and settings. Fail if it has an open transaction."""
    queries = [
        "DROP VIEW IF EXISTS nothing_at_all",
        "SELECT name FROM sqlite_schema",
        "SELECT * FROM pragma_foreign_keys, pragma_recursive_triggers",
    ]
    results = post(url, "/db/request?transaction", queries)["results"]
    assert not any("error" in result for result in results)
    return [result.get("values") for result in results[1:]]


@pytest.mark.parametrize(("name", "fault"), FAULTS, ids=[name for name, _ in FAULTS])
def test_unexpected_behaviour_is_an_error(stage: Stage, name: str, fault: Fault) -> None:
    url = stage.add(fk=True, fsync="off").server.url
    with pytest.MonkeyPatch.context() as patch:
        fault(patch)
        assert failed_behaviours(check(url)) == [name]
    assert state(url) == [None, [[1, 0]]]


def test_transaction_left_open_by_a_probe_is_committed(
    stage: Stage, monkeypatch: pytest.MonkeyPatch
) -> None:
    """On rqlited, an open transaction would capture other clients' writes."""
    sent: list[str] = []
    with_calls(lambda call: sent.extend(statement.sql for statement in call.statements))(
        monkeypatch
    )
    keeps_second_transaction(monkeypatch)
    check(stage.add(fsync="off").server.url)
    assert sent[-3:-1] == ["COMMIT; BEGIN IMMEDIATE", "COMMIT"]


def test_forwarding_follower_fails_the_redirect_probe(healthy_cluster: Stage) -> None:
    healthy_cluster.nodes[1].redirects = False
    assert failed_behaviours(healthy_cluster.check()) == ["redirect"]


def test_rewritten_trigger_is_advice(stage: Stage, monkeypatch: pytest.MonkeyPatch) -> None:
    url = stage.add(fk=True, fsync="off").server.url
    replace_in_statements(r"/\*pyrqlite\*/", "")(monkeypatch)

    assert kinds(check(url)) == {"voters": False, "behaviour": False}
    assert state(url) == [None, [[1, 0]]]


def test_rejected_document_is_advice(stage: Stage, monkeypatch: pytest.MonkeyPatch) -> None:
    url = stage.add(fk=True, fsync="off").server.url
    replace_in_statements(r"\(1, 0.5\)", "(1, json('rejected'))")(monkeypatch)

    assert kinds(check(url)) == {"voters": False, "behaviour": False}
    assert state(url) == [None, [[1, 0]]]


def test_ignored_pad_is_an_error(stage: Stage, monkeypatch: pytest.MonkeyPatch) -> None:
    url = stage.add(fk=True, fsync="off").server.url
    replace_in_statements(r"\) WHERE id = 1;", ") WHERE 0;")(monkeypatch)

    assert failed_behaviours(check(url)) == ["padded totals"]
    assert state(url) == [None, [[1, 0]]]


@pytest.mark.rqlited
@pytest.mark.before(10, 11, 2, reason="newer servers do not rewrite SQL")
def test_probe_notices_a_trigger_that_rqlite_can_parse(
    rqlited_node: RqlitedNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(clock_calls, "_TIME", clock_calls._TIME.replace("[n]", "n"))

    assert any("copied triggers" in item.problem for item in check(rqlited_node.url).findings)


def test_each_probe_has_a_fault_and_passes_without_it(healthy_cluster: Stage) -> None:
    others = {"redirect", "copied triggers", "full text", "padded totals"}
    assert {name for name, _ in FAULTS} | others == set(NAMES)
    diagnosis = healthy_cluster.check()
    assert (list(diagnosis.probes), diagnosis.findings) == (NAMES, ())


def test_probes_commit_nothing(fk_server: str) -> None:
    """Even reverted DDL would make every client reload the schema."""
    version = ["PRAGMA schema_version"]
    before = state(fk_server), post(fk_server, "/db/query", version)
    diagnosis = check(fk_server)
    assert kinds(diagnosis) == {"voters": False}
    assert set(NAMES) - set(diagnosis.probes) == {"redirect"}
    assert (state(fk_server), post(fk_server, "/db/query", version)) == before


def test_transaction_of_another_client_is_left_alone(rqlited_factory: NodeFactory) -> None:
    url = rqlited_factory().url
    post(url, "/db/execute", ["BEGIN", "CREATE TABLE theirs (a)"])
    assert [error.kind for error in check(url).errors] == ["transaction"]
    assert "error" not in post(url, "/db/execute", ["COMMIT"])["results"][0]
    assert state(url)[0] == [["theirs"]]


def test_page_lists_the_probes() -> None:
    page = ROOT / "docs" / "compatibility.md"
    section = page.read_text(encoding="utf-8").partition("## Required server behaviour")[2]
    rows = re.findall(r"^\| (.+?) \| (.+?) \|", section, re.MULTILINE)[1:]
    assert rows == [(behaviour.name, behaviour.rule) for behaviour in BEHAVIOURS]
