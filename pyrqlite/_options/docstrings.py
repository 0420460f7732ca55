"""Show the options in the docstring and signature of a `connect` function."""

from __future__ import annotations

import dataclasses
import inspect
from collections.abc import Callable
from typing import Any


def describe(declaration: Any) -> str:
    """Format the options that a dataclass declares as a list."""
    lines = []
    for option in dataclasses.fields(declaration):
        # If the default is None, the description says what applies instead.
        default = "" if option.default is None else f" Default: `{option.default!r}`."
        lines.append(f"- `{option.name}`: {option.metadata['doc']}{default}")
    return "\n".join(lines)


def document(connect: Callable[..., object], declaration: Any) -> None:
    """Add the options that a dataclass declares to the docstring and signature of `connect`."""
    connect.__doc__ = f"{inspect.getdoc(connect)}\n\nOptions:\n\n{describe(declaration)}\n"

    returned = inspect.signature(connect).return_annotation
    signature = inspect.signature(declaration).replace(return_annotation=returned)
    connect.__signature__ = signature  # type: ignore[attr-defined]
