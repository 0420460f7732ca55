"""Run slow local work in a thread, while a flow waits for it as it would for I/O.

The event loop keeps running, and a cancellation, a deadline or `interrupt()` ends the wait.
"""

from collections.abc import Callable
from concurrent.futures import Future

from pyrqlite._runtime.threads import start_thread
from pyrqlite._transport.sans_io import Flow, Sleep
from pyrqlite._transport.wakeup import Wakeup

_WAIT_SECONDS = 0.02


def call_in_thread[T](
    name: str,
    function: Callable[[], T],
    stop: Callable[[], object],
    pause: Callable[[], float] = lambda: 0.0,
) -> Flow[T]:
    """Call `function` in a new thread, and return its result or raise its exception.

    If the wait is interrupted, `stop` is called, and must make the function end soon. The thread
    is not joined, because it does not exist in a forked child.

    `pause` is called regularly during the wait. It returns the seconds for which to block the event
    loop, so that the thread gets the GIL.
    """
    done = Wakeup[None]()
    result = Future[T]()

    def work() -> None:
        try:
            result.set_result(function())
        except BaseException as error:  # the flow raises it
            result.set_exception(error)
        done.set_result(None)

    try:
        if not start_thread(name, work):
            work()
        while not done.done():
            yield Sleep(_WAIT_SECONDS, done)
            if not done.done() and (seconds := pause()) > 0:
                done.wait(seconds)
    except BaseException:
        stop()
        raise

    return result.result()
