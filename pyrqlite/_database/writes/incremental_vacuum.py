"""Finish a `PRAGMA incremental_vacuum`.

SQLite frees one page at each step of the PRAGMA, and rqlite takes only the first step. The driver
therefore repeats it for the other pages, after the script or transaction that may have emptied them.
"""

from __future__ import annotations

import math

from pyrqlite._database.delivery.send import send_query, send_repeatable
from pyrqlite._database.state.session import Session
from pyrqlite._runtime.logging import logger
from pyrqlite._sql.pragma import integer_argument
from pyrqlite._sql.statement import Statement
from pyrqlite._transport.sans_io import Flow
from pyrqlite.errors import Error

_FREE_PAGES = (
    "SELECT iif(auto_vacuum = 2, freelist_count, 0) FROM pragma_auto_vacuum, pragma_freelist_count"
)
# Other writes wait for each request.
_PAGES_PER_REQUEST = 2000


def plan_vacuum(session: Session, pragma: Statement) -> None:
    """Remember how many pages remain to be freed after the PRAGMA's first step."""
    pages = integer_argument(pragma, default=0)
    session.state.vacuum_pages += pages - 1 if pages > 0 else math.inf


def finish_vacuum(session: Session) -> Flow[None]:
    """Free the remaining pages. A failure is only logged, because the application's write is stored."""
    wanted = session.state.vacuum_pages
    session.state.vacuum_pages = 0

    try:
        [result] = (yield from send_query(session, [_FREE_PAGES])).results
        [[free]] = result.check().values
        pages = int(min(wanted, free))
        for done in range(0, pages, _PAGES_PER_REQUEST):
            steps = ["PRAGMA incremental_vacuum(1)"] * min(pages - done, _PAGES_PER_REQUEST)
            batch_result = yield from send_repeatable(session, steps)
            batch_result.results[-1].check()
    except Error as error:
        logger.warning("PRAGMA incremental_vacuum did not free all pages: %s", error)
