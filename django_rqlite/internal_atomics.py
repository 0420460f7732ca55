"""The atomic blocks that Django opens by itself, as in `add()` or `delete()`.

The program has not asked for a transaction, so it expects no conflict. The block cannot run again, since it sends
signals. So it takes the lock of the whole database, unless it cannot conflict.
"""

from __future__ import annotations

import enum
import inspect
import re
from types import FrameType
from typing import Any

from django.db.models import Model, QuerySet
from django.db.models.signals import post_save, pre_save
from django.db.transaction import Atomic

# Not migrations, commands and ATOMIC_REQUESTS: they are long, and the program has asked for them.
_MODULES = ("django.db.models.", "django.contrib.", "django.core.cache.")
# A session is one write of one row. If it was deleted meanwhile, Django raises UpdateError with any backend.
_SESSIONS = "django.contrib.sessions."
# Their blocks send no signal. If they begin with a plain INSERT, only such follow.
_INSERTING = frozenset({"bulk_create", "_batched_insert", "save_base"})
_PLAIN_INSERT = re.compile(r"INSERT INTO (?!.*(?:\(SELECT | ON CONFLICT))", re.DOTALL)
_SAFE_METHODS = ("GET", "HEAD", "OPTIONS", "TRACE")


class InternalAtomic(enum.Enum):
    """What an outermost block of Django's own code does. It begins with a statement, so an empty one is free."""

    WRITES = enum.auto()
    MAY_ONLY_INSERT = enum.auto()
    # Django 5.2 opens it for a page of the admin that only shows a form.
    SHOWS = enum.auto()

    def begin_before(self, sql: str) -> str | None:
        """Return the BEGIN that is due before this statement; None if the statement needs no transaction."""
        if self is InternalAtomic.SHOWS and sql.startswith("SELECT "):
            return None
        if self is InternalAtomic.MAY_ONLY_INSERT and _PLAIN_INSERT.match(sql):
            return "BEGIN DEFERRED"
        return "BEGIN IMMEDIATE"


def internal_atomic() -> InternalAtomic | None:
    """Return the kind of the block that is being entered; None if it is the program's."""
    opener = _opener()
    if opener is None:
        return None
    module = opener.f_globals.get("__name__", "")
    if not module.startswith(_MODULES) or module.startswith(_SESSIONS):
        return None
    function = opener.f_code.co_name
    if function in _INSERTING or (
        function == "get_or_create" and _creates_plainly(opener.f_locals["self"])
    ):
        return InternalAtomic.MAY_ONLY_INSERT
    if getattr(opener.f_locals.get("request"), "method", None) in _SAFE_METHODS:
        return InternalAtomic.SHOWS
    return InternalAtomic.WRITES


def _creates_plainly(queryset: Any) -> bool:
    """Return whether `create()` runs no code of the program. That might read, or act on a lost row."""
    model = queryset.model
    return (
        type(queryset).create is QuerySet.create
        and model.save is Model.save
        and not (pre_save.has_listeners(model) or post_save.has_listeners(model))
    )


def _opener() -> FrameType | None:
    """Return the frame with `with atomic()`. Django tells a backend in no other way who opens a block."""
    frame = inspect.currentframe()
    while frame is not None:
        if frame.f_code is Atomic.__enter__.__code__:
            return frame.f_back
        frame = frame.f_back
    return None
