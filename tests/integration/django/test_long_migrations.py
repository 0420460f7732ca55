"""A migration may take longer than `timeout`, and says what to do if its outcome is unknown."""

from typing import Any

import pytest
from django.core.management import call_command
from django.db import IntegrityError

from django_rqlite.errors import OutcomeUnknownError
from tests.support.django_project.databases import use
from tests.support.interrupts import lose_responses
from tests.support.meter import record_timeouts


@pytest.mark.parametrize("atomic", [True, False])
@pytest.mark.parametrize(("timeout", "expected"), [(50, 3600), (9000, 9000), (None, None)])
def test_only_migrations_wait_longer(
    shop: Any,
    url: str,
    monkeypatch: pytest.MonkeyPatch,
    atomic: bool,
    timeout: int | None,
    expected: int | None,
) -> None:
    use("default", url, timeout=timeout)
    timeouts = record_timeouts(monkeypatch, "slow")
    with shop.schema_editor(atomic=atomic) as editor:
        editor.execute("SELECT count(*) FROM shop_customer WHERE name = 'slow'")
        editor.execute("UPDATE shop_customer SET name = name || 'slow'")
        editor.deferred_sql.append("CREATE INDEX slow ON shop_customer (name)")
    assert timeouts == {expected}

    timeouts = record_timeouts(monkeypatch, "visit")
    shop.cursor().execute("CREATE TABLE visit (n)")
    assert timeouts == {timeout}


def test_statement_keeps_its_own_timeout(shop: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    timeouts = record_timeouts(monkeypatch, "quick")
    with shop.schema_editor(atomic=False) as editor:
        editor.execute("DELETE FROM shop_order")
        shop.connection.execute("UPDATE shop_customer SET name = 'quick'", timeout=40)
    assert timeouts == {40}


def test_unknown_outcome_says_when_to_fake(
    shop: Any, url: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    with shop.schema_editor() as editor:
        for table in shop.introspection.table_names():
            editor.execute(f"DROP TABLE {table}")
    use("default", url, exactly_once=False)
    lose_responses(monkeypatch, "shop_customer")
    with pytest.raises(OutcomeUnknownError, match="migrate --fake"):
        call_command("migrate", run_syncdb=True, verbosity=0)


def test_migration_can_catch_a_ddl_error(shop: Any) -> None:
    cursor = shop.cursor()
    cursor.execute("CREATE TABLE person (id INTEGER PRIMARY KEY, email)")
    cursor.execute("INSERT INTO person VALUES (1, 'a'), (2, 'a')")
    index = "CREATE UNIQUE INDEX by_email ON person (email)"
    with shop.schema_editor() as editor:
        with pytest.raises(IntegrityError):
            editor.execute(index)
        editor.execute("DELETE FROM person WHERE id = 2")
        editor.execute(index)
    assert cursor.execute("SELECT * FROM person").fetchall() == [(1, "a")]
