"""Errors: Django's own classes, and three that only this backend has."""

from __future__ import annotations

from types import TracebackType

from django.db.utils import DatabaseError, DatabaseErrorWrapper, IntegrityError, OperationalError

import pyrqlite
from django_rqlite.internal_atomics import InternalAtomic


class SerializationError(OperationalError):
    """Another client has changed what this transaction has read. Nothing was applied: run the transaction again."""


class UniqueConflictError(SerializationError, IntegrityError):
    """Another client has inserted a row with the same unique value since this transaction began.

    It is an IntegrityError too, so that `get_or_create` then finds that row.
    """


class OutcomeUnknownError(OperationalError):
    """The response to a write was lost. The write may have been applied, or may be applied later."""


class ErrorWrapper(DatabaseErrorWrapper):
    """Django's wrapper for errors, which also raises the classes of this module."""

    def __exit__(
        self,
        exc_type: type[BaseException] | None,
        exc_value: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        if exc_value is None:
            return
        known: type[DatabaseError] | None = _class_of(exc_value)
        shown = exc_value
        if (
            known is UniqueConflictError
            and self.wrapper.internal_atomic is InternalAtomic.MAY_ONLY_INSERT
        ):
            # The program has seen nothing of the block, which is as if it began now.
            known, shown = IntegrityError, exc_value.__cause__ or exc_value
        if known is None:
            super().__exit__(exc_type, exc_value, traceback)
            return
        if known is OutcomeUnknownError:
            self.wrapper.errors_occurred = True
        raise known(*shown.args).with_traceback(traceback) from exc_value


def translate_conflict(error: pyrqlite.SerializationError) -> OperationalError:
    """Return the backend's exception for a conflict that the driver has reported."""
    translated = (_class_of(error) or SerializationError)(*error.args)
    translated.__cause__ = error
    return translated


def _class_of(error: BaseException) -> type[OperationalError] | None:
    if isinstance(error, pyrqlite.OutcomeUnknownError):
        return OutcomeUnknownError
    if isinstance(error, pyrqlite.SerializationError):
        is_unique = error.sqlite_errorname in (
            "SQLITE_CONSTRAINT_UNIQUE",
            "SQLITE_CONSTRAINT_PRIMARYKEY",
        )
        return UniqueConflictError if is_unique else SerializationError
    return None
