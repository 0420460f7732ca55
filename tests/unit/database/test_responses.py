"""Responses that are missing or incomplete, or come from a server that is too old."""

import json
from dataclasses import replace

import pytest

from pyrqlite import NotSupportedError, OperationalError
from pyrqlite._database.delivery.request_head import node_setup
from pyrqlite._database.delivery.send import send_query, send_repeatable
from pyrqlite._database.delivery.table_creation import prepare_tables
from pyrqlite._database.schema_loader import learn_fk_flag
from pyrqlite._database.writes.autocommit import write
from pyrqlite._database.writes.node_differences import refuse_after_skipped_writes
from pyrqlite._engine.execute import execute
from pyrqlite._sql.statement import parse
from pyrqlite._transport.sans_io import NotSent, Request
from pyrqlite.node import Node
from tests.support.canned_nodes import LocalNode, Nodes, Reply, options_of, results, session


def test_applied_write_is_not_reported_as_refused() -> None:
    made = session()
    reply = replace(results({"rows_affected": 3}), headers={"x-rqlite-version": "v9.4.5"})

    [result] = Nodes(reply).play(send_repeatable(made, ["DELETE FROM t"])).results

    assert result.rows_affected == 3
    with pytest.raises(NotSupportedError, match="upgrade rqlite"):
        Nodes().run(send_repeatable(made, ["DELETE FROM t"]))


def test_cut_response_is_requested_from_another_node() -> None:
    made = session(host="a,b")
    nodes = Nodes(Reply(200, b'{"results":[{"val'), LocalNode())

    [result] = nodes.play(send_query(made, ["SELECT 7"], "none")).results

    assert result.values == [[7]]
    assert sorted(nodes.hosts) == ["a", "b"]


def test_missing_returning_rows_are_not_an_empty_result() -> None:
    made = session(LocalNode("CREATE TABLE t (a)").schema(), exactly_once=False)

    def without_rows(node: Node, request: Request) -> Reply:
        return results(*[{}] * len(json.loads(request.body)))

    with pytest.raises(NotSupportedError, match=r"was applied, but .* RETURNING rows"):
        Nodes(without_rows).run(
            write(made, parse("DELETE FROM t RETURNING a"), [()], options_of(made))
        )


def test_silent_node_uses_only_part_of_a_deadline() -> None:
    nodes = Nodes()
    nodes.play(refuse_after_skipped_writes(session(host="a,b", deadline=0.8)))
    assert [look.seconds for look in nodes.looks] == [0.2]


def test_read_only_connection_does_not_write_to_learn_the_fk_flag() -> None:
    schema = LocalNode("CREATE TABLE t (id PRIMARY KEY, parent REFERENCES t)").schema()
    made = session(schema)
    Nodes().play(execute(made, "PRAGMA query_only = ON", (), options_of(made)))
    nodes = Nodes(Reply(401))

    nodes.play(learn_fk_flag(made, schema))

    assert [sent.request.path for sent in nodes.sent] == ["/status"]


def test_flag_stays_doubtful_for_a_connection_with_its_own_setting() -> None:
    schema = LocalNode("CREATE TABLE t (id PRIMARY KEY, parent REFERENCES t)").schema()
    made = session(schema, foreign_keys=False)

    Nodes(Reply(401)).play(learn_fk_flag(made, schema))

    assert node_setup(made, foreign_keys=False).restores_foreign_keys


def test_unreachable_node_is_no_reason_to_guess_the_flag() -> None:
    schema = LocalNode("CREATE TABLE t (id PRIMARY KEY, parent REFERENCES t)").schema()
    made = session(schema, foreign_keys=False)

    with pytest.raises(OperationalError):
        Nodes(*[NotSent("refused")] * 4).run(learn_fk_flag(made, schema))


def test_write_is_not_queued_unless_the_database_name_is_stored() -> None:
    made = session(name="shop")
    nodes = Nodes(results({"error": "database or disk is full"}))

    with pytest.raises(OperationalError, match="disk is full"):
        nodes.run(prepare_tables(made, is_queued=True))
