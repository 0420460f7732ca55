"""The DB-API, the `sqlite3` interface, asyncio and the command, beside psycopg and `psql`."""

import asyncio
import json
import os
import subprocess
import sys
import time
from collections.abc import Sequence
from functools import cache
from typing import Any
from uuid import uuid4

import psycopg

import pyrqlite
import pyrqlite.aio
import pyrqlite.sqlite3
from benchmarks.operations.registry import Steps, operation, target

_WIDE = ",".join(f"c{i} INTEGER" for i in range(100))
_BLOB = "v BYTEA" if target.is_postgres else "v BLOB"
_BLOB_BYTES = 100_000
_DOCUMENT = json.dumps({f"key{i}": {"a": i, "t": 'some "text" é'} for i in range(2500)})


def _connect() -> Any:
    return psycopg.connect(target.url) if target.is_postgres else pyrqlite.connect(target.url)


async def _connect_async(**options: Any) -> Any:
    if target.is_postgres:
        return await psycopg.AsyncConnection.connect(target.url, **options)
    return await pyrqlite.aio.connect(target.url, **options)


@cache
def db() -> Any:
    """Return the DB-API connection of this process."""
    return _connect()


@cache
def lite() -> Any:
    """Return the `pyrqlite.sqlite3` connection of this process, or the one to PostgreSQL."""
    return db() if target.is_postgres else pyrqlite.sqlite3.connect(target.url)


def _sql(text: str) -> str:
    """Convert the placeholders to the driver's style."""
    return text.replace("?", "%s") if target.is_postgres else text


def _table(connection: Any, columns: str, rows: Sequence[tuple[object, ...]] = ()) -> None:
    """Replace the table `t`, which has the key `id` and these columns."""
    connection.execute("DROP TABLE IF EXISTS t")
    connection.execute(f"CREATE TABLE t (id INTEGER PRIMARY KEY, {columns})")
    connection.commit()
    if rows:
        _insert(connection, rows)


def _insert(connection: Any, rows: Sequence[tuple[object, ...]]) -> None:
    marks = ",".join("?" * len(rows[0]))
    connection.cursor().executemany(_sql(f"INSERT INTO t VALUES ({marks})"), rows)
    connection.commit()


def _read(connection: Any, query: str = "SELECT * FROM t") -> int:
    rows = connection.execute(query).fetchall()
    connection.commit()
    return len(rows)


def _blobs(size: int, *more: object) -> list[tuple[object, ...]]:
    return [(i, os.urandom(_BLOB_BYTES), *more) for i in range(size)]


@operation(100)
def db_wide_write(size: int) -> Steps:
    _table(db(), _WIDE)
    yield
    _insert(db(), [(i, *range(100)) for i in range(size)])


@operation(100)
def db_wide_read(size: int) -> Steps:
    _table(db(), _WIDE, [(i, *range(100)) for i in range(size)])
    yield
    return _read(db())


@operation(5)
def db_blob_write(size: int) -> Steps:
    _table(db(), _BLOB)
    yield
    for i in range(size):
        _insert(db(), [(i, os.urandom(_BLOB_BYTES))])


@operation(5)
def db_blob_read(size: int) -> Steps:
    _table(db(), _BLOB, _blobs(size))
    yield
    return _read(db())


@operation(5)
def db_json_read(size: int) -> Steps:
    _table(db(), "v TEXT", [(i, _DOCUMENT) for i in range(size)])
    yield
    return _read(db())


@operation(5)
def db_update_beside_blob(size: int) -> Steps:
    _table(db(), f"{_BLOB}, n INTEGER", _blobs(size, 0))
    yield
    for i in range(size):
        db().execute(_sql("UPDATE t SET n = 1 WHERE id = ?"), (i,))
    db().commit()


@operation(5)
def db_pipeline_beside_blob(size: int) -> Steps:
    _table(db(), f"{_BLOB}, n INTEGER", _blobs(size, 0))
    yield
    with db().pipeline():
        for i in range(size):
            db().execute(_sql("UPDATE t SET n = 1 WHERE id = ?"), (i,))
    db().commit()


@operation(5)
def db_delete_blobs(size: int) -> Steps:
    _table(db(), _BLOB, _blobs(size))
    yield
    count = db().execute("DELETE FROM t WHERE id > 0").rowcount
    db().commit()
    return count


@operation(1000)
def db_float_read(size: int) -> Steps:
    _table(db(), "a FLOAT, b FLOAT", [(i, i / 7, i / 3) for i in range(size)])
    yield
    return _read(db())


@operation(20)
def db_literal_reads(size: int) -> Steps:
    _table(db(), "a INTEGER", [(1, 1)])
    first = time.time_ns()  # so that no round finds its statements in a cache
    yield
    return sum(_read(db(), f"SELECT a FROM t WHERE id = {first + i}") for i in range(size))


@operation(20)
def db_literal_inserts(size: int) -> Steps:
    _table(db(), "a TEXT")
    yield
    for i in range(size):
        db().execute(f"INSERT INTO t VALUES ({i}, '{uuid4()}')")
    db().commit()


@operation(200)
def db_upsert_many(size: int) -> Steps:
    _table(db(), "a INTEGER", [(2 * i, 0) for i in range(size)])
    upsert = _sql("INSERT INTO t VALUES (?, 1) ON CONFLICT (id) DO UPDATE SET a = t.a + 1")
    yield
    db().cursor().executemany(upsert, [(i,) for i in range(size)])
    db().commit()


@operation(3)
def db_connect(size: int) -> Steps:
    yield
    for _ in range(size):
        connection = _connect()
        _read(connection, "SELECT 1")
        connection.close()


@operation(5)
def db_json_key_updates(size: int) -> Steps:
    document = json.dumps({f"key{i}": {"a": i} for i in range(500)})
    if target.is_postgres:
        _table(db(), "v JSONB", [(i, document) for i in range(size)])
        update = "UPDATE t SET v = jsonb_set(v, '{key7,a}', to_jsonb(%s)) WHERE id = %s"
    else:
        _table(db(), "v TEXT", [(i, document) for i in range(size)])
        update = "UPDATE t SET v = json_set(v, '$.key7.a', ?) WHERE id = ?"
    yield
    for i in range(size):
        db().execute(update, (i, i))
    db().commit()


@operation(200)
def db_renumber_rows(size: int) -> Steps:
    _table(db(), "a TEXT", [(i, f"row {i}") for i in range(size)])
    yield
    db().execute(_sql("INSERT INTO t SELECT id + ?, a FROM t WHERE id < ?"), (size, size // 2))
    count = db().execute(_sql("DELETE FROM t WHERE id < ?"), (size // 2,)).rowcount
    db().commit()
    return count


@operation(200)
def db_recursive_query(size: int) -> Steps:
    _table(db(), "parent INTEGER", [(i, i // 3) for i in range(1, size)])
    db().execute("CREATE INDEX t_parent ON t (parent)")
    db().commit()
    yield
    return _read(
        db(),
        "WITH RECURSIVE below(id, depth) AS (SELECT 1, 0 UNION ALL SELECT t.id, depth + 1 "
        "FROM t JOIN below ON t.parent = below.id) SELECT * FROM below",
    )


@operation(200)
def db_update_from(size: int) -> Steps:
    _table(db(), "a INTEGER, place INTEGER", [(i, -i, 0) for i in range(size)])
    yield
    cursor = db().execute(
        "UPDATE t SET place = ranked.place FROM (SELECT id, rank() OVER (ORDER BY a) AS place "
        "FROM t) AS ranked WHERE t.id = ranked.id"
    )
    db().commit()
    return cursor.rowcount


@operation(200)
def db_delete_many(size: int) -> Steps:
    _table(db(), "a TEXT", [(i, f"row {i}") for i in range(2 * size)])
    yield
    db().cursor().executemany(_sql("DELETE FROM t WHERE id = ?"), [(2 * i,) for i in range(size)])
    db().commit()


@operation(5)
def db_claim_jobs(size: int) -> Steps:
    _table(db(), "state TEXT", [(i, "new") for i in range(500)])
    claim = (
        "UPDATE t SET state = 'taken' WHERE id = "
        "(SELECT id FROM t WHERE state = 'new' ORDER BY id LIMIT 1) RETURNING id"
    )
    yield
    return sum(_read(db(), claim) for _ in range(size))


@operation(20)
def db_append_text(size: int) -> Steps:
    _table(db(), "log TEXT", [(1, "")])
    yield
    for i in range(size):
        db().execute(_sql("UPDATE t SET log = log || ? WHERE id = 1"), (f"step {i} is done\n",))
    db().commit()


@operation(100)
def lite_executescript(size: int) -> Steps:
    _table(lite(), "a TEXT")
    script = "".join(
        f"INSERT INTO t VALUES ({i}, '{uuid4()}'); UPDATE t SET a = a || 'x' WHERE id = {i};"
        for i in range(size)
    )
    yield
    if target.is_postgres:
        lite().execute(script)
    else:
        lite().executescript(f"BEGIN;{script}COMMIT;")
    lite().commit()


@operation(5)
def lite_create_if_missing(size: int) -> Steps:
    _table(lite(), "a TEXT")
    yield
    for _ in range(size):
        lite().execute("CREATE TABLE IF NOT EXISTS t (id INTEGER PRIMARY KEY, a TEXT)")
        lite().commit()


@operation(500)
def lite_iterdump(size: int) -> Steps:
    _table(lite(), "a TEXT", [(i, "x") for i in range(size)])
    yield
    if target.is_postgres:
        dump = subprocess.check_output(["pg_dump", "--inserts", "-tt", target.url], text=True)
    else:
        dump = "\n".join(lite().iterdump(filter="t"))
    assert "INSERT INTO" in dump


@operation(20)
def aio_update_loop(size: int) -> Steps:
    async def update() -> None:
        connection = await _connect_async()
        for i in range(size):
            await connection.execute(_sql("UPDATE t SET a = a + 1 WHERE id = ?"), (i,))
        await connection.commit()
        await connection.close()

    _table(db(), "a INTEGER", [(i, 0) for i in range(size)])
    yield
    asyncio.run(update())


@operation(20)
def aio_gather_reads(size: int) -> Steps:
    async def read(connection: Any, key: int) -> object:
        cursor = await connection.execute(_sql("SELECT count(*) FROM t WHERE a < ?"), (key,))
        return await cursor.fetchone()

    async def read_all() -> list[object]:
        connection = await _connect_async(autocommit=True)
        counts = await asyncio.gather(*(read(connection, i) for i in range(size)))
        await connection.close()
        return counts

    _table(db(), "a INTEGER", [(i, i) for i in range(200)])
    yield
    return asyncio.run(read_all())


@operation(1)
def cli_start(size: int) -> Steps:
    command = [sys.executable, "-m", "pyrqlite", "shell", target.url]
    if target.is_postgres:
        command = ["psql", target.url, "-cSELECT 1"]
    yield
    for _ in range(size):
        subprocess.run(
            command, input=b"SELECT 1;", cwd=target.tree, check=True, capture_output=True
        )
