"""Translate the arguments of the interfaces that replace `sqlite3` into driver options."""

from collections.abc import Mapping
from typing import Any

from pyrqlite._options.values import DEFAULT_TIMEOUT, check_timeout


def allow_foreign_keys(target: str, options: dict[str, Any]) -> dict[str, Any]:
    """Return connection options under which foreign key enforcement is fast.

    If `target` is an embedded database, the server's `fk` setting defaults to True in the result.
    Without that setting, each write has to turn enforcement on and off. For other targets, `options` is
    returned unchanged.

    Connections that use the `sqlite3` interface still start with enforcement off, until the
    application runs `PRAGMA foreign_keys = ON`.
    """
    settings = options.get("embedded") or {}
    if target.startswith((":memory:", "file:")) and isinstance(settings, Mapping):
        return {**options, "embedded": {"fk": True, **settings}}
    return options


def sqlite3_timeouts(timeout: float | None, lock_timeout: float | None) -> dict[str, Any]:
    """Translate the `timeout` argument of `sqlite3.connect`, in seconds, into driver options.

    It limits lock waits, unless `lock_timeout` is given. It can also extend the wait for a
    response, but never shortens it: SQLite does not time out a slow statement.
    """
    check_timeout("timeout", timeout or None)
    return {
        "lock_timeout": timeout if lock_timeout is None else lock_timeout,
        "timeout": None if timeout is None else max(timeout, DEFAULT_TIMEOUT),
    }
