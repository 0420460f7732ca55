"""`sqlite+rqlite://` uses the adapters and converters of `sqlite3`, also with asyncio."""

import datetime
import json
import math
import sqlite3
from typing import Any
from unittest import mock

from sqlalchemy import Engine, create_engine

from tests.support.engines import both_engines, with_engine
from tests.support.servers import RunningServer

OPTIONS = {"connect_args": {"detect_types": sqlite3.PARSE_DECLTYPES | sqlite3.PARSE_COLNAMES}}


def tokens(engine: Engine) -> list[Any]:
    noon = datetime.datetime(2026, 3, 1, 12)
    with engine.begin() as connection:
        run = connection.exec_driver_sql
        run("CREATE TABLE token (expires TEXT, scopes json)")
        run("INSERT INTO token VALUES (?, ?)", [(noon, "[1]"), (noon.replace(hour=8), "")])
        result = run("SELECT *, '2' AS \"n [json]\" FROM token WHERE expires <= ?", (noon,))
        found = [list(result.keys()), *map(tuple, result)]

        run("CREATE TABLE reading (value REAL)")
        run("INSERT INTO reading VALUES (?)", [(math.nan,), (1.5,)])
        found += map(tuple, run("SELECT value, :gap FROM reading", {"gap": math.nan}))

        sql = "SELECT scopes FROM token WHERE expires = ?"
        return found + list(map(tuple, run(sql, (noon,), {"stream_results": True})))


@both_engines
def test_as_on_sqlite(server: RunningServer, create: Any) -> None:
    with mock.patch.dict(sqlite3.adapters), mock.patch.dict(sqlite3.converters):
        sqlite3.register_adapter(datetime.datetime, datetime.datetime.isoformat)
        sqlite3.register_converter("json", json.loads)

        oracle = create_engine("sqlite://", **OPTIONS)
        expected = tokens(oracle)
        oracle.dispose()

        seen: list[Any] = []
        with_engine(create, server.url, lambda engine: seen.extend(tokens(engine)), **OPTIONS)
    assert seen == expected
