"""Queries and writes read the application's clock and time zone, and not the node's."""

from datetime import UTC, datetime

import apsw
import pytest

from pyrqlite import NotSupportedError
from pyrqlite._plan.determinism.local_time import refuse_zone, with_offset
from pyrqlite._plan.plan import ReadPlan, WritePlan
from pyrqlite._sql.statement import parse
from tests.support.sqlite_oracle import database_with, schema_from

DDL = """
    CREATE TABLE visit (day, paid);
    CREATE INDEX by_day ON visit (date(day));
    CREATE INDEX by_due ON visit (date(paid, '+1 day')) WHERE day IS NULL;
    INSERT INTO visit VALUES ('2020-02-02', 'now');
    CREATE TABLE log (day);
    CREATE VIEW plain AS SELECT day FROM visit;
    CREATE VIEW today AS SELECT date() AS day;
    CREATE VIEW payment AS SELECT date(paid) AS day FROM visit;
    CREATE VIEW counted AS SELECT changes() AS day;
    CREATE VIEW here AS SELECT date('now', 'localtime') AS day;
    CREATE VIEW shifted AS SELECT date(day, 'localtime') AS day FROM visit;
"""
SCHEMA = schema_from(DDL)
AMBIGUOUS = "SELECT main.{0}.day FROM main.{0}, (SELECT 1) AS {0}"


def times_of(sql):
    return ReadPlan(parse(sql), SCHEMA).times


def test_now_in_double_quotes_gets_the_bound_time():
    database = database_with(DDL)
    database.config(apsw.SQLITE_DBCONFIG_DQS_DML, 1)

    statement = times_of('SELECT date("now")').statement_for(())

    assert database.execute(statement.text, ["2001-01-01"]).get == "2001-01-01"


@pytest.mark.parametrize(
    "sql",
    [
        "SELECT date(paid) FROM visit WHERE ?",
        "SELECT * FROM payment WHERE ?",
        "SELECT date(coalesce(NULL, 'now')) WHERE ?",
        "SELECT CURRENT_DATE WHERE ?",
    ],
)
def test_query_reads_the_bound_time_under_its_own_column_name(sql):
    database = database_with(DDL)
    name = database.execute(sql, [1]).description[0][0]
    times = times_of(sql)

    statement = (times.strict if times.has_strict_form else times).statement_for([1])

    cursor = database.execute(statement.text, [1, "2001-01-01"])
    assert cursor.description[0][0] == name
    assert cursor.get == "2001-01-01"


def test_view_without_a_clock_is_not_copied():
    statement = times_of("SELECT date() AS d FROM plain").strict.statement_for(())

    assert statement.text == "SELECT date(?1) AS d FROM plain"


def test_write_is_left_to_be_frozen():
    times = times_of("INSERT INTO log SELECT date() FROM counted")

    assert times.statement_for(()) is None


def test_clock_view_that_cannot_be_copied_is_refused_only_if_the_clocks_differ():
    times = times_of(AMBIGUOUS.format("today"))

    assert times.statement_for(()) is None
    with pytest.raises(NotSupportedError, match="view today would read the node's clock"):
        times.strict.statement_for(())


def test_view_of_stored_times_that_cannot_be_copied_is_read():
    assert times_of(AMBIGUOUS.format("payment")).strict.statement_for(()) is None


def test_counter_view_that_cannot_be_copied_is_refused():
    with pytest.raises(NotSupportedError, match="view counted reads a counter"):
        times_of(AMBIGUOUS.format("counted")).statement_for(())


@pytest.mark.parametrize(
    ("sql", "is_rewritten"),
    [
        ("DELETE FROM visit AS v WHERE date(v.day) = ?", False),  # it must match the index
        ("DELETE FROM visit AS v WHERE date(v.paid) = ?", True),
        ("DELETE FROM visit WHERE date(paid, '+1 day') = ? AND day IS NULL", False),
        ("DELETE FROM visit WHERE date(paid, '+2 day') = ? AND day IS NULL", True),
        ("DELETE FROM visit WHERE date(paid, '+1 day') = ?", True),
        ("DELETE FROM visit WHERE date(CAST(day AS TEXT)) = ?", True),
        ("DELETE FROM visit RETURNING date(paid)", False),
        ("DELETE FROM log WHERE 1 IN (SELECT 1 FROM visit WHERE date(day) = ?)", False),
        (
            "WITH visit AS (SELECT * FROM log) DELETE FROM log WHERE 1 IN (SELECT date(day) FROM visit)",
            True,
        ),
        ("INSERT INTO log SELECT day FROM payment", True),
    ],
)
def test_write_that_may_read_a_stored_now(sql, is_rewritten):
    rewritten = WritePlan(parse(sql), SCHEMA).constants.statement

    assert (rewritten.text != sql) is is_rewritten


def test_offset_keeps_the_name_of_a_column():
    query = parse("SELECT date('now', 'localtime')")
    calls = ReadPlan(query, None).zone_calls

    rewritten = with_offset(query, calls, (), datetime(2026, 1, 1, tzinfo=UTC))

    cursor = database_with(DDL).execute(rewritten.text)
    assert rewritten.text != query.text
    assert cursor.description[0][0] == "date('now', 'localtime')"


def test_local_now_in_a_view_needs_the_same_zone():
    plan = ReadPlan(parse("SELECT date('now', 'localtime') FROM here"), SCHEMA)

    with pytest.raises(NotSupportedError, match=r"^view here uses localtime"):
        refuse_zone(plan.zone_calls, [()], "the zones differ")


def test_only_a_write_depends_on_the_zones_of_all_nodes():
    query = "SELECT day FROM shifted"

    assert ReadPlan(parse(query), SCHEMA).zone_user is None
    assert WritePlan(parse(f"INSERT INTO log {query}"), SCHEMA).zone_user == "view shifted"
