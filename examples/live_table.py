"""A live view of a table, built with FastAPI and server-sent events.

Usage: python live_table.py URL PORT

Open the page in two browsers and post a message: it appears in both within a second. For each
browser, the application follows the change feed and resends the latest messages after a change.
"""

import json
import sys
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import uvicorn
from fastapi import FastAPI, Request
from fastapi.responses import HTMLResponse, StreamingResponse

from pyrqlite import aio

TABLE = "CREATE TABLE IF NOT EXISTS message (id INTEGER PRIMARY KEY, text TEXT NOT NULL)"
LATEST = "SELECT id, text FROM message ORDER BY id DESC LIMIT 20"
PAGE = """<!doctype html>
<title>Messages</title>
<form onsubmit="fetch('/messages', {method: 'POST', body: this.text.value}); this.reset(); return false">
  <input name="text" placeholder="Say something" autofocus>
</form>
<table id="rows"></table>
<script>
new EventSource("/events").onmessage = event => {
  const rows = JSON.parse(event.data).map(cells => {
    const row = document.createElement("tr");
    for (const cell of cells) row.insertCell().textContent = cell;
    return row;
  });
  document.getElementById("rows").replaceChildren(...rows);
};
</script>
"""


def make_app(url: str) -> FastAPI:
    @asynccontextmanager
    async def lifespan(app: FastAPI) -> AsyncIterator[None]:
        async with aio.connect(url, autocommit=True) as connection:
            await connection.execute(TABLE)
            app.state.database = connection
            yield

    app = FastAPI(lifespan=lifespan)

    @app.get("/")
    async def page() -> HTMLResponse:
        return HTMLResponse(PAGE)

    @app.post("/messages")
    async def add(request: Request) -> None:
        text = (await request.body()).decode()
        await app.state.database.execute("INSERT INTO message (text) VALUES (?)", (text,))

    @app.get("/events")
    async def events() -> StreamingResponse:
        async def stream() -> AsyncIterator[str]:
            database = app.state.database
            shown = None
            async with database.changes(after="now", tables=["message"]) as feed:
                while True:
                    cursor = await database.execute(LATEST)
                    rows = await cursor.fetchall()
                    if rows != shown:
                        shown = rows
                        yield f"data: {json.dumps(list(map(list, rows)))}\n\n"
                    await anext(feed)

        return StreamingResponse(stream(), media_type="text/event-stream")

    return app


if __name__ == "__main__":
    # The streams never end: without the timeout, Ctrl-C would wait until all browsers are closed.
    uvicorn.run(make_app(sys.argv[1]), port=int(sys.argv[2]), timeout_graceful_shutdown=1)
