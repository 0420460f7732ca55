"""Report tables whose definitions or keys make writes unsafe."""

from __future__ import annotations

from collections.abc import Iterator

from pyrqlite.admin._backup.redefined_tables import SYSTEM_COLUMNS, redefined_tables
from pyrqlite.admin._diagnosis.findings import Finding, abbreviate
from pyrqlite.admin._diagnosis.survey import OWN_DATA, Survey, results_of, sql_request


def find_redefined_tables(survey: Survey) -> Iterator[Finding]:
    """Yield an error if the driver's tables have lost a constraint."""
    if survey.gateway is None:
        return

    [reply] = survey.ask([(survey.gateway.address, sql_request(OWN_DATA, [SYSTEM_COLUMNS]))])
    results = results_of(reply)
    if results is None:
        return

    if names := redefined_tables(results[0].values):
        yield Finding(
            "redefined",
            f"Another program has redefined the driver's tables: {abbreviate(names)}. A write can "
            "be applied twice.",
            "Stop your application. Run `pyrqlite export URL clean.db` and then `pyrqlite load URL "
            "clean.db`, and enable tracking again if you use it.",
        )
