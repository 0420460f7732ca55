"""Report a Raft log that may hold an older release's requests, which rqlite 10.11.2 would skip.

rqlite does not show its log, so this relies on the record that `admin/_backup/log_reset.py` keeps.
"""

from collections.abc import Iterator

from pyrqlite._database.system_tables.stored_format import FORMAT, format_of
from pyrqlite._protocol.capabilities import parse_version
from pyrqlite.admin._backup.log_reset import OLD_LOG
from pyrqlite.admin._diagnosis.findings import Finding
from pyrqlite.admin._diagnosis.rules import node_versions
from pyrqlite.admin._diagnosis.survey import Survey

_FIRST_THAT_SKIPS = (10, 11, 2)


def find_old_log(survey: Survey) -> Iterator[Finding]:
    """Yield an error if a node would skip such requests, and advice if none would yet."""
    if survey.connection.options.is_embedded or not _may_have_old_log(survey):
        return

    problem = "The Raft log may hold writes of an older pyrqlite."
    versions = node_versions(survey).values()
    if any((parse_version(version) or ()) >= _FIRST_THAT_SKIPS for version in versions):
        yield Finding(
            "old-log",
            f"{problem} From rqlite 10.11.2, a node silently skips them when it joins, or "
            "restarts after a crash.",
            "Do not restart or add a node yet. Upgrade pyrqlite in every application, run "
            "`pyrqlite verify`, and then `pyrqlite prepare-upgrade URL`. All nodes may have lost "
            "the same rows, so also run `pyrqlite compare` with a backup from before the upgrade.",
        )
    else:
        yield Finding(
            "old-log",
            f"{problem} rqlite 10.11.2 and later would silently skip them.",
            "Before you upgrade rqlite, upgrade pyrqlite in every application, and run "
            "`pyrqlite prepare-upgrade URL --rqlited PATH`.",
            is_error=False,
        )


def _may_have_old_log(survey: Survey) -> bool:
    if survey.gateway is None or survey.schema is None:
        return False
    if 0 < format_of(survey.schema.tables) < FORMAT:
        return True

    results = survey.query(OLD_LOG)
    return bool(results and results[0].values)
