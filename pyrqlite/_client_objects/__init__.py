"""What only one connection has: TEMP objects, attached files and functions in Python.

The server cannot see them, so a statement that uses one runs in a private SQLite, on rows fetched from the
cluster. This package is a leaf: the core reaches it only through the protocol `ClientObjects`.

| modules | what they do |
|---|---|
| `routing`, `name_resolution` | decide whether a statement needs the client |
| `executor`, `split_executor` | run such a statement |
| `pushdown`, `projection`, `inlined_tables` | leave most of a query to the server |
| `prefetch_plan`, `constant_folding` | limit the rows that are fetched for it |
| `client_state`, `connection_sandbox` | keep the objects of a connection |
| `python_functions`, `attach` | register functions, and open files |
| `stable_column_names` | rewrite SQL without changing the names of results |
"""

from __future__ import annotations

from pyrqlite._client_objects.client_state import ClientState
from pyrqlite._client_objects.executor import execute_anywhere
from pyrqlite._client_objects.routing import may_need_client


class Client(ClientState):
    """The `ClientObjects` of the engine."""

    execute = staticmethod(execute_anywhere)
    may_need = staticmethod(may_need_client)
