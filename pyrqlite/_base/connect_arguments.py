"""Give a `connect` function the options as its arguments, and list them in its docstring."""

import dataclasses
import functools
import inspect
from collections.abc import Callable
from typing import Any

from pyrqlite._runtime.frames import hides_locals
from pyrqlite.options import Options, make_options


def describe(declaration: Any) -> str:
    """Format the options that a dataclass declares as a list."""
    lines = []
    for option in dataclasses.fields(declaration):
        # If the default is None, the description says what applies instead.
        default = "" if option.default is None else f" Default: `{option.default!r}`."
        lines.append(f"- `{option.name}`: {option.metadata['doc']}{default}")
    return "\n".join(lines)


def takes_options[C, **P, R = Any](
    options: Callable[P, Options[R]],
) -> Callable[[Callable[[Options[R]], C]], Callable[P, C]]:
    """Return a decorator for a function whose only argument is an `Options` object.

    The decorated function accepts each option as a separate argument, and its docstring lists the
    options.
    """

    def decorate(function: Callable[[Options[R]], C]) -> Callable[P, C]:
        @hides_locals
        @functools.wraps(function)
        def connect(*args: P.args, **kwargs: P.kwargs) -> C:
            return function(make_options(*args, **kwargs))

        connect.__doc__ = f"{inspect.getdoc(connect)}\n\nOptions:\n\n{describe(options)}\n"

        returned = inspect.signature(connect).return_annotation
        signature = inspect.signature(options).replace(return_annotation=returned)
        connect.__signature__ = signature  # type: ignore[attr-defined]
        return connect

    return decorate
