"""Services for any layer.

`cache`, `cache_clock` and `compact_tuples` keep data. `callers`, `context`, `threads`, `fork_safety`
and `exit_handlers` follow the process. `logging`, `frames`, `advice` and `shell` serve messages.

Threads, greenlets and event loops share the state below. An *interrupt* is an exception that a
signal handler or `gevent.Timeout` raises in the driver's code. The mutexes are reentrant, so they
do not exclude a finalizer or signal handler in the same thread. Prefer *ownership* for new state:
take the object from its pool, and return it only after it has been used successfully.

    state                        protection     after an interrupt
    statements and plans         none           only complete values are stored
    group commit queues          mutex          another writer takes over the queue
    sockets, idempotency keys    ownership      closed, or reused once the outcome is known
    nodes, reserved keys, clock  mutex          the next request asks again, or skips keys
    lock queue                   mutex          `rollback()` removes the caller's tickets
    queues of row turns          mutex          the rollback leaves them
    schema cache                 none           the server checks each write's definitions
    sandboxes, schema copies     ownership      dropped
    the replica's connection     timed mutex    released and closed
    a connection's transaction   mutex          fails until it is rolled back
    interrupted writes           one per caller the caller's next call reports the outcome

On Python 3.14, a `with` block keeps its mutex if a signal handler raises at the end of certain
loops. Move such a loop into a function. `tests/unit/test_mutexes.py` finds them.
"""
