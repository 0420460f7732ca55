"""A FastAPI service that stores notes.

Usage: python fastapi_notes.py URL PORT

POST /notes {"text": "Buy tea"}, GET /notes/1

Each request runs one statement, so all requests share one connection in autocommit mode. A note is
saved exactly once, even if a node fails during the write. A request that reads a value and then
updates it needs a connection of its own and `run_transaction`, as in todo_service.py.
"""

import sys
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import uvicorn
from fastapi import FastAPI, HTTPException
from pydantic import BaseModel

from pyrqlite import aio

TABLE = "CREATE TABLE IF NOT EXISTS note (id INTEGER PRIMARY KEY, text TEXT NOT NULL)"


class Note(BaseModel):
    text: str


def make_app(url: str) -> FastAPI:
    @asynccontextmanager
    async def lifespan(app: FastAPI) -> AsyncIterator[None]:
        # At this level, reads see all committed notes, even right after a failover.
        connecting = aio.connect(url, autocommit=True, foreign_keys=True, level="linearizable")
        async with connecting as database:
            await database.execute(TABLE)
            app.state.database = database
            yield

    app = FastAPI(lifespan=lifespan)

    @app.post("/notes")
    async def add_note(note: Note) -> dict[str, object]:
        cursor = await app.state.database.execute(t"INSERT INTO note (text) VALUES ({note.text})")
        return {"id": cursor.lastrowid, "text": note.text}

    @app.get("/notes/{key}")
    async def read_note(key: int) -> dict[str, object]:
        cursor = await app.state.database.execute(t"SELECT text FROM note WHERE id = {key}")
        row = await cursor.fetchone()
        if row is None:
            raise HTTPException(404)
        return {"id": key, "text": row[0]}

    return app


if __name__ == "__main__":
    uvicorn.run(make_app(sys.argv[1]), port=int(sys.argv[2]))
