"""Attribute warnings to the application, and keep passwords out of tracebacks."""

import functools
import sys
import warnings
from collections.abc import Callable
from types import FrameType

# Packages whose stack frames are skipped when attributing a warning to application code.
_LIBRARY_PACKAGES = (
    "pyrqlite",
    "sqlalchemy",
    "sqlalchemy_rqlite",
    "django",
    "django_rqlite",
    "contextlib",
    "tenacity",
)


def warn(message: str, category: type[UserWarning]) -> None:
    """Emit a warning attributed to the application line that called the driver or the ORM."""
    # The call depth varies, so a fixed `stacklevel` would point at the driver.
    # `skip_file_prefixes` does not cross greenlets.
    frame = _application_frame(sys._getframe(1))

    # SQLAlchemy's asyncio layer calls the driver in a greenlet. The application's frames are on the
    # parent greenlet's stack.
    greenlet = sys.modules.get("greenlet")
    if greenlet and _is_library(frame):
        parent = greenlet.getcurrent().parent
        frame = _application_frame(getattr(parent, "gr_frame", None) or frame)

    warnings.warn_explicit(
        message,
        category,
        filename=frame.f_code.co_filename,
        lineno=frame.f_lineno,
        module=frame.f_globals.get("__name__", "<string>"),
        registry=frame.f_globals.setdefault("__warningregistry__", {}),
    )


def _application_frame(frame: FrameType) -> FrameType:
    while frame.f_back is not None and _is_library(frame):
        frame = frame.f_back
    return frame


def _is_library(frame: FrameType) -> bool:
    module = frame.f_globals.get("__name__", "")
    package = module.partition(".")[0]
    return package in _LIBRARY_PACKAGES


def hides_locals[**P, T](function: Callable[P, T]) -> Callable[P, T]:
    """Decorate a function that handles passwords, so that its tracebacks hold no local variables.

    Tools such as Sentry and `pytest -l` would otherwise print them.
    """

    @functools.wraps(function)
    def call(*args: P.args, **kwargs: P.kwargs) -> T:
        handled = sys.exception()  # leave the caller's exception intact
        try:
            return function(*args, **kwargs)
        except BaseException as error:
            del args, kwargs
            _clear_frames(error, {id(handled)})
            raise

    return call


def _clear_frames(error: BaseException | None, seen: set[int]) -> None:
    if error is None or id(error) in seen:
        return

    import traceback

    seen.add(id(error))
    traceback.clear_frames(error.__traceback__)
    _clear_frames(error.__cause__, seen)
    _clear_frames(error.__context__, seen)
