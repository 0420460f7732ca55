"""Warnings name the application's line, and tracebacks hold no password."""

import _thread
import threading
import traceback
from contextlib import ExitStack

import pytest

from pyrqlite._runtime.frames import hides_locals, warn


def test_warning_from_a_librarys_greenlet_names_the_application():
    greenlet = pytest.importorskip("greenlet")
    library = ExitStack()
    library.callback(warn, "careful", UserWarning)

    with pytest.warns(UserWarning, match="careful") as caught:
        greenlet.greenlet(library.close).switch()

    assert caught[0].filename == __file__


def test_warning_from_the_applications_greenlet_names_its_own_line():
    greenlet = pytest.importorskip("greenlet")
    job = greenlet.greenlet(lambda: warn("careful", UserWarning))
    line = job.run.__code__.co_firstlineno

    with pytest.warns(UserWarning, match="careful") as caught:
        job.switch()

    assert caught[0].lineno == line


def test_warning_in_a_thread_without_application_code():
    pytest.importorskip("greenlet")
    ended = threading.Event()
    library = ExitStack()
    library.callback(ended.set)
    library.callback(warn, "careful", UserWarning)

    with pytest.warns(UserWarning, match="careful"):  # noqa: PT031
        _thread.start_new_thread(library.close, ())
        ended.wait()


def failure(password):
    try:
        raise ValueError(len(password))
    except ValueError as error:
        return error


@pytest.mark.parametrize("link", ["__cause__", "__context__"])
def test_chained_errors_hold_no_password(link):
    @hides_locals
    def log_in(password):
        error = RuntimeError()
        setattr(error, link, failure(password))
        getattr(error, link).__cause__ = error
        raise error

    with pytest.raises(RuntimeError) as caught:
        log_in("hunter2")

    for error in (caught.value, getattr(caught.value, link)):
        for frame, _ in traceback.walk_tb(error.__traceback__):
            assert "password" not in frame.f_locals
