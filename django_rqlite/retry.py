"""Transactions that run again after a conflict: functions and views."""

from __future__ import annotations

import asyncio
import functools
import inspect
import sys
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from typing import Any, ParamSpec, TypeVar, overload

import tenacity
from django.db import DEFAULT_DB_ALIAS, connections, transaction

from django_rqlite.errors import SerializationError, translate_conflict
from django_rqlite.request_state import RequestState
from pyrqlite import Attempts

P = ParamSpec("P")
T = TypeVar("T")
# Before Python 3.12, only asyncio knows the mark that Django puts on async views of classes.
iscoroutinefunction = (inspect if sys.version_info >= (3, 12) else asyncio).iscoroutinefunction


def default_retry() -> tenacity.Retrying:
    """Return a policy of 20 attempts after SerializationError, with growing random pauses."""
    return tenacity.Retrying(
        retry=tenacity.retry_if_exception_type(SerializationError),
        stop=tenacity.stop_after_attempt(20),
        wait=tenacity.wait_random_exponential(multiplier=0.01, max=1),
        reraise=True,
    )


@overload
def retry_on_conflict(function: Callable[P, T]) -> Callable[P, T]: ...
@overload
def retry_on_conflict(
    *, using: str = DEFAULT_DB_ALIAS, retry: tenacity.Retrying | None = None
) -> Callable[[Callable[P, T]], Callable[P, T]]: ...


def retry_on_conflict(
    function: Callable[P, T] | None = None,
    *,
    using: str = DEFAULT_DB_ALIAS,
    retry: tenacity.Retrying | None = None,
) -> Any:
    """Decorate a view or function, so that it runs as a transaction, and again after a conflict.

    The function may run several times. So send mails and the like from `transaction.on_commit`. For this database,
    ATOMIC_REQUESTS does not apply to a decorated view, since the transaction begins and ends here. `retry` is a
    tenacity policy that replaces the default of 20 attempts. Inside another atomic block the function raises
    RuntimeError, because only the outer block could run again.

    A repeated view gets its request as it was, with a user and a session that are loaded anew. Nothing is repeated
    after the commit, or after a write to another database.
    """
    if function is None:
        return functools.partial(retry_on_conflict, using=using, retry=retry)
    if iscoroutinefunction(function):
        raise TypeError(
            "a transaction belongs to one thread: decorate a function without async, and await "
            "sync_to_async(function)(...)"
        )

    @functools.wraps(function)
    def run(*args: P.args, **kwargs: P.kwargs) -> T:
        attempts, state = Attempts(translate_conflict), RequestState([*args, *kwargs.values()])
        is_first = True

        def attempt() -> T:
            nonlocal is_first
            is_outermost = not connections[using].in_atomic_block  # TestCase has a block around it
            try:
                with (
                    attempts.attempt(),
                    _recording_other_databases(using),
                    transaction.atomic(using=using, durable=True),
                ):
                    if is_outermost:  # the later callbacks must not run twice, even without a write
                        transaction.on_commit(attempts.stop, using=using)
                    if not is_first:
                        state.restore()
                    is_first = False
                    result = function(*args, **kwargs)
                    if transaction.get_rollback(using):  # atomic() would roll back silently
                        attempts.raise_caught_conflict()
                    return result
            finally:
                if obstacle := state.obstacle():
                    attempts.stop(f"The view is not run again: {obstacle}.")

        return attempts.limit(retry or default_retry())(attempt)

    return transaction.non_atomic_requests(using)(run)


@contextmanager
def _recording_other_databases(using: str) -> Iterator[None]:
    """Return a block in which a write to another alias ends the attempts.

    It need not be committed yet: ATOMIC_REQUESTS would commit the writes of all attempts together.
    """
    running = Attempts.running()

    def record(execute: Callable[..., Any], sql: str, *rest: Any) -> Any:
        if Attempts.may_write(str(sql)):
            for attempts in running:
                attempts.stop()
        return execute(sql, *rest)

    with ExitStack() as stack:
        for alias in connections:
            if alias != using:
                wrappers = connections[alias].execute_wrappers
                # Not `execute_wrapper`, which removes the last one: a new connection may add its own meanwhile.
                wrappers.append(record)
                stack.callback(wrappers.remove, record)
        yield
