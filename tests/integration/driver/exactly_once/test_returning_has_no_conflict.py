"""In autocommit mode, other writers cannot make a write with RETURNING fail."""

from functools import partial

from pyrqlite._plan.binding.system_table_names import QUEUE, create
from tests.integration.driver.proxied_sites import Site
from tests.support.proxy import (
    APPLY,
    Message,
    Proxy,
    Reply,
    drop_response,
    forward,
)

COUNT = "UPDATE t SET n = n + 1 WHERE id = 1"
# Returning a plain column would not need a transaction.
RETURNING = f"{COUNT} RETURNING n + 0"


def test_returning_succeeds_on_constantly_changing_row(bank: Site) -> None:
    """Another client increments before each request until the database is locked.

    The response to the commit is then lost.
    """
    responses = [drop_response]
    observer = bank.connect(bank.add_proxy({}))
    observer.execute(create(QUEUE))

    def rival(proxy: Proxy, message: Message) -> Reply:
        if responses and not observer.execute(f"SELECT 1 FROM {QUEUE}").fetchall():
            counted.append(partial(bank.direct.execute, COUNT)())
        elif responses and COUNT.encode() in message.body:
            return responses.pop()(proxy, message)
        return forward(proxy, message)

    counted: list[object] = []
    connection = bank.connect(bank.add_proxy({APPLY: [rival] * 1000}))
    [(n,)] = connection.execute(RETURNING).fetchall()
    assert bank.rows() == [(1, len(counted) + 1)] == [(1, n)]
    assert counted
    assert not responses
