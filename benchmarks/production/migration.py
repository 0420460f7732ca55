"""Migrations that rebuild a table of 100,000 rows on three nodes, as eight processes insert 100 rows a second."""

from __future__ import annotations

import multiprocessing
import statistics
import time
from collections.abc import Callable
from contextlib import closing
from itertools import count
from pathlib import Path
from typing import Any

import pyrqlite
from pyrqlite.local_cluster import LocalCluster

_ROWS, _WRITERS, _INSERTS_PER_SECOND, _MIGRATIONS = 100_000, 8, 100, 5
_TABLES = f"""
DROP TABLE IF EXISTS line;
DROP TABLE IF EXISTS shop_sale;
CREATE TABLE shop_sale (id INTEGER NOT NULL PRIMARY KEY AUTOINCREMENT, note VARCHAR(50) NOT NULL);
CREATE TABLE line (sale INTEGER REFERENCES shop_sale (id) ON DELETE CASCADE);
CREATE INDEX line_sale ON line (sale);
WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < {_ROWS})
INSERT INTO shop_sale SELECT i, 'note ' || i FROM n;
INSERT INTO line SELECT id FROM shop_sale
"""


def _write(url: str, number: int, inserted: Any, stop: Any) -> None:
    """Insert rows. Every second writer uses transactions."""

    def insert(connection: pyrqlite.Connection) -> None:
        connection.execute("INSERT INTO shop_sale (note) VALUES ('new')")

    with closing(pyrqlite.connect(url, autocommit=True)) as connection:
        began = time.monotonic()
        for done in count(1):
            if number % 2:
                pyrqlite.run_transaction(connection, insert)
            else:
                insert(connection)
            inserted[number] = done
            if stop.wait(began + done * _WRITERS / _INSERTS_PER_SECOND - time.monotonic()):
                return


def _django(url: str, length: int) -> bool:
    """Widen a column, and return whether that has worked."""
    import django
    from django.conf import settings
    from django.db import Error, connection, migrations, models
    from django.db.migrations.executor import MigrationExecutor
    from django.db.migrations.state import ModelState, ProjectState

    if not settings.configured:
        settings.configure(DATABASES={"default": {"ENGINE": "django_rqlite", "NAME": url}})
        django.setup()
    connection.settings_dict["NAME"] = url
    state = ProjectState()
    fields = [("id", models.AutoField(primary_key=True)), ("note", models.CharField(max_length=50))]
    state.add_model(ModelState("shop", "Sale", fields))
    migration = migrations.Migration(f"length_{length}", "shop")
    migration.operations = [
        migrations.AlterField("Sale", "note", models.CharField(max_length=length))
    ]
    with closing(connection):
        try:
            MigrationExecutor(connection).apply_migration(state, migration)
        except Error:
            return False
    return True


def _alembic(url: str, length: int) -> bool:
    """Do the same in batch mode."""
    from alembic.migration import MigrationContext
    from alembic.operations import Operations
    from sqlalchemy import NullPool, String, create_engine, exc

    engine = create_engine(url.partition(",")[0].replace("http", "rqlite"), poolclass=NullPool)
    try:
        with engine.begin() as connection:
            operations = Operations(MigrationContext.configure(connection))
            with operations.batch_alter_table("shop_sale") as table:
                table.alter_column("note", type_=String(length))
    except exc.DBAPIError:
        return False
    return True


def _beside_writers(url: str, migrate: Callable[[str, int], bool]) -> dict[str, float]:
    context = multiprocessing.get_context("spawn")
    inserted, stop = context.Array("i", _WRITERS), context.Event()
    writers = [
        context.Process(target=_write, args=(url, n, inserted, stop)) for n in range(_WRITERS)
    ]
    failures, seconds = 0, []
    with closing(pyrqlite.connect(url, autocommit=True)) as connection:
        connection.executescript(_TABLES)
        for writer in writers:
            writer.start()
        try:
            while not all(inserted[:]) and all(writer.is_alive() for writer in writers):
                time.sleep(0.05)
            for number in range(_MIGRATIONS):
                began = time.monotonic()
                failures += not migrate(url, 60 + number)
                seconds.append(time.monotonic() - began)
        finally:
            stop.set()
            for writer in writers:
                writer.join()
        [(rows,)] = connection.execute(
            "SELECT count(*) + (SELECT count(*) FROM line) FROM shop_sale"
        )
    return {
        f"failed, of {_MIGRATIONS} migrations": failures,
        "failed, writers": sum(writer.exitcode != 0 for writer in writers),
        "lost, rows": 2 * _ROWS + sum(inserted[:]) - rows,
        "median, s": statistics.median(seconds),
    }


def measure(binary: Path, directory: Path) -> dict[str, float | str]:
    """Return the figures for Django and Alembic, with and without -fk. LocalCluster finds the same `binary`."""
    figures: dict[str, float | str] = {}
    for server, flags in ("without -fk", []), ("with -fk", ["-fk"]):
        with LocalCluster(3, flags=flags) as cluster:
            for tool, migrate in ("Django", _django), ("Alembic", _alembic):
                for name, value in _beside_writers(cluster.url, migrate).items():
                    figures[f"{tool} {server}: {name}"] = value
    return figures
