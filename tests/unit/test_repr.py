"""The repr of a connection."""

import asyncio

import pyrqlite
from pyrqlite import aio, dbapi2, sqlite3

URL = "https://ann:secret@a:4001,b:4003"


def test_nodes_without_credentials() -> None:
    async def of_asyncio() -> str:
        async with aio.connect(URL) as connection:
            return repr(connection)

    shown = [asyncio.run(of_asyncio())]
    for connection in (pyrqlite.connect(URL), sqlite3.connect(URL), dbapi2.connect(URL)):
        shown.append(repr(connection))
        connection.close()
    assert {text.partition(" at ")[0] for text in shown} == {
        "<AsyncConnection https://a:4001,https://b:4003 [idle]",
        "<Connection https://a:4001,https://b:4003 [idle]",
    }


def test_state() -> None:
    connection = pyrqlite.connect(":memory:")
    with connection.transaction():
        assert ":memory: [in transaction]" in repr(connection)
    connection.close()
    assert "[closed]" in repr(connection)
