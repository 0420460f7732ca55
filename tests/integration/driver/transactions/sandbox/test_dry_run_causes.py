"""Only a value that the server may treat differently makes a statement leave the sandbox."""

import math

import pytest

from tests.support.io_modes import sync_only

io_mode = sync_only

SCHEMA = """
    CREATE TABLE sample (id INTEGER PRIMARY KEY, amount REAL, label TEXT, raw BLOB, large REAL);
    INSERT INTO sample VALUES (1, 1, 'a', x'61', 1), (2, 1, 'a', NULL, 9e999);
    CREATE TABLE line (id INTEGER PRIMARY KEY, net, gross REAL AS (net * -1.0) STORED);
    INSERT INTO line VALUES (1, 1);
    CREATE TABLE post (id INTEGER PRIMARY KEY, title, token);
    INSERT INTO post (id) VALUES (1), (2);
    CREATE TRIGGER sign AFTER UPDATE OF title ON post BEGIN
        UPDATE post SET token = random() WHERE id = new.id;
    END;
"""
FIRST_WRITE = "UPDATE sample SET label = 'b' WHERE id = 1"


@pytest.fixture
def schema_script():
    return SCHEMA


@pytest.fixture
def causes(client, calls):
    """A function that returns why a statement needs dry runs after a write."""

    def run(sql, *values):
        client.execute(FIRST_WRITE)
        calls.clear()
        client.execute(sql, values)
        reasons = [reason for call in calls for reason in call.dry_runs]
        client.rollback()
        return " ".join(reasons)

    return run


def test_numbers_that_versions_store_differently(causes):
    store = "UPDATE sample SET {} = ? WHERE id = 1"
    for number in (-0.0, -(2.0**63), math.inf):
        assert "another number" in causes(store.format("amount"), number)
    assert "another number" in causes("UPDATE line SET net = ? WHERE id = 1", 0.0)

    assert causes(store.format("amount"), 0.0) == ""
    assert causes(store.format("raw"), -0.0) == ""
    assert causes("UPDATE line SET net = ? WHERE id = 1", -0.0) == ""


def test_computed_infinity(causes):
    assert "'inf'" in causes("SELECT large + 1 FROM sample")
    assert causes("SELECT large FROM sample") == ""
    assert causes("SELECT amount + 1 FROM sample WHERE id = 1") == ""


def test_operands(causes):
    for expression, supported, unsupported in [
        ("label LIKE coalesce(?, 1)", "b", b"b"),
        ("substr(label, coalesce(?, 1))", 1, -(2**62)),
    ]:
        sql = f"SELECT {expression} FROM sample WHERE id = 1"
        assert causes(sql, supported) == ""
        assert "different result" in causes(sql, unsupported)


def test_random_trigger_may_fire_once_for_each_parameter_set(causes, client, calls):
    assert causes("UPDATE post SET title = 'a' WHERE id = 1") == ""
    assert causes("UPDATE post SET title = 'a'") != ""

    calls.clear()
    client.executemany("UPDATE post SET title = 'a' WHERE id = ?", [[1], [2]])
    assert not any(call.dry_runs for call in calls)


def test_batch_whose_query_plans_break_ties_differently(client, other, calls):
    other.executescript("""
        CREATE TABLE job (id TEXT NOT NULL PRIMARY KEY, due, priority, owner);
        CREATE INDEX urgent ON job (due) WHERE priority = 0
    """)
    first = "SELECT id FROM job WHERE priority = ? LIMIT 3"
    client.executemany(f"UPDATE job SET owner = 'me' WHERE id IN ({first})", [[5], [0]])

    assert any("tied rows" in reason for call in calls for reason in call.dry_runs)
