"""What only one connection has: TEMP objects, attached files and functions in Python."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from pyrqlite._client_objects.client_state import ClientState
from pyrqlite._client_objects.executor import execute_anywhere
from pyrqlite._client_objects.python_functions import Function
from pyrqlite._client_objects.routing import may_need_client


class Client(ClientState):
    """The `ClientObjects` of the engine."""

    execute = staticmethod(execute_anywhere)
    may_need = staticmethod(may_need_client)

    def define_scalar(self, name: str, arguments: int, function: Callable[..., Any]) -> None:
        """Add a deterministic function."""
        self.define(name, arguments, Function("scalar", function, is_deterministic=True))
