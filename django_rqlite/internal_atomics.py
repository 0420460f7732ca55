"""Detect the atomic blocks that Django opens internally, as in `add()` and `delete()`.

The application did not ask for these transactions, so it does not expect conflicts. They cannot be
retried either, because they send signals. A block that could conflict therefore takes the database
lock.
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

# Only blocks opened by these modules count as internal. Migrations, management commands and
# ATOMIC_REQUESTS are not included, because their blocks are long and the application asked for
# them.
_MODULES = ("django.db.models.", "django.contrib.", "django.core.cache.")
# Session blocks do not take the database lock, because saving a session writes only one row. If
# that row was deleted concurrently, Django raises UpdateError, as it does on every backend.
_SESSIONS = "django.contrib.sessions."
# These methods send no signals inside their blocks. If the first statement is a plain INSERT, all
# later statements are too.
_INSERTING = frozenset({"bulk_create", "_batched_insert", "save_base"})
_PLAIN_INSERT = re.compile(r"INSERT INTO (?!.*(?:\(SELECT | ON CONFLICT))", re.DOTALL)
_SAFE_METHODS = ("GET", "HEAD", "OPTIONS", "TRACE")


class InternalAtomic(enum.Enum):
    """The kinds of outermost atomic block that Django opens on its own.

    The transaction for such a block begins only when a statement needs it.
    """

    WRITES = enum.auto()
    MAY_ONLY_INSERT = enum.auto()
    # Django 5.2's admin opens a block even when it only displays a form.
    SHOWS = enum.auto()

    def begin_before(self, sql: str) -> str | None:
        """Return the BEGIN statement to run before `sql`, or None if it needs no transaction."""
        if self is InternalAtomic.SHOWS and sql.startswith("SELECT "):
            return None
        if self is InternalAtomic.MAY_ONLY_INSERT and _PLAIN_INSERT.match(sql):
            return "BEGIN DEFERRED"
        return "BEGIN IMMEDIATE"


def internal_atomic() -> InternalAtomic | None:
    """Classify the atomic block being entered. Return None if the application opened it."""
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
    """Return whether `create()` runs only Django's own code.

    An overridden method or a signal handler might read from the database, or act on a row whose
    commit later fails.
    """
    model = queryset.model
    return (
        type(queryset).create is QuerySet.create
        and model.save is Model.save
        and not (pre_save.has_listeners(model) or post_save.has_listeners(model))
    )


def _opener() -> FrameType | None:
    """Return the stack frame that is entering `atomic()`. Django has no hook that exposes it."""
    frame = inspect.currentframe()
    while frame is not None:
        if frame.f_code is Atomic.__enter__.__code__:
            return frame.f_back
        frame = frame.f_back
    return None
