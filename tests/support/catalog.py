"""Realistic tables (constraints, defaults, triggers, FTS5) and their Django models."""

import uuid
from contextlib import closing

from django.db import models
from django.db.models.functions import Now

import pyrqlite
import tests.support.django_project  # noqa: F401 (configures Django)
from tests.support.sqlite_oracle import search_triggers

# Exceeds the row limit of a fetch.
ROWS = 2500
# Each table's primary key definition, and the SQL expression for the key of row `n`.
_KEYS = {
    "article": ("INTEGER NOT NULL PRIMARY KEY AUTOINCREMENT", "n"),
    "document": ("TEXT NOT NULL PRIMARY KEY", "printf('%032x', n)"),
}
_TABLE = """
CREATE TABLE IF NOT EXISTS maker (id INTEGER PRIMARY KEY);
INSERT OR IGNORE INTO maker VALUES (1);
CREATE TABLE {0} (
    id {1},
    name TEXT NOT NULL UNIQUE,
    stock INTEGER NOT NULL DEFAULT 5 CHECK (stock >= 0),
    data TEXT NOT NULL DEFAULT '[]' CHECK (json_valid(data) OR data IS NULL),
    created TEXT NOT NULL DEFAULT (strftime('%Y-%m-%d %H:%M:%f', 'NOW')),
    maker_id INTEGER NOT NULL REFERENCES maker {deferred}
) STRICT;
CREATE INDEX {0}_maker ON {0} (maker_id);
CREATE TABLE {0}_note (id INTEGER PRIMARY KEY, about {type} REFERENCES {0} ON DELETE CASCADE);
CREATE INDEX {0}_about ON {0}_note (about);
WITH RECURSIVE numbers (n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM numbers WHERE n < {rows})
INSERT INTO {0} (id, name, created, maker_id) SELECT {2}, 'old ' || n, '2020-01-01 00:00:00', 1 FROM numbers;
CREATE VIRTUAL TABLE {0}_words USING fts5(name, content={0});
INSERT INTO {0}_words ({0}_words) VALUES ('rebuild');
"""


def create(url: str, table: str, rows: int, *, is_deferred: bool = True) -> None:
    """Create the `article` or `document` table, with rows named "old 1", "old 2" and so on."""
    key, value = _KEYS[table]
    deferred = "DEFERRABLE INITIALLY DEFERRED" if is_deferred else ""
    script = _TABLE.format(table, key, value, rows=rows, deferred=deferred, type=key.split()[0])
    script += search_triggers(table, f"{table}_words", "name", "rowid", prefix=f"{table}_")
    with closing(pyrqlite.connect(url, autocommit=True)) as connection:
        connection.executescript(script)


def count_changes(url: str, table: str, rows: int) -> int:
    """Check the search index, then count the rows that were deleted or have a stock of 6."""
    with closing(pyrqlite.connect(url, autocommit=True)) as connection:
        connection.execute(
            f"INSERT INTO {table}_words ({table}_words, rank) VALUES ('integrity-check', 1)"
        )
        [(count,)] = connection.execute(
            f"SELECT sum(stock = 6) + max(0, ? - count(*)) FROM {table}", (rows,)
        )
    return int(count)


class Maker(models.Model):
    class Meta:
        app_label, db_table = "catalog", "maker"


class Item(models.Model):
    name = models.TextField(unique=True)
    stock = models.PositiveIntegerField(default=6)
    data = models.JSONField(default=dict)
    created = models.DateTimeField(db_default=Now())
    maker = models.ForeignKey(Maker, models.CASCADE, default=1)

    class Meta:
        abstract, app_label = True, "catalog"


class Article(Item):
    class Meta(Item.Meta):
        db_table = "article"


class Document(Item):
    id = models.UUIDField(primary_key=True, default=uuid.uuid4)

    class Meta(Item.Meta):
        db_table = "document"
