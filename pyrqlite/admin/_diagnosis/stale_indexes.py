"""Report the full-text indexes that do not match their rows. They are examined in a backup."""

from collections.abc import Iterator

from pyrqlite._plan.fatal_codes.indexes import indexes_of
from pyrqlite.admin._backup.file_access import temporary_file
from pyrqlite.admin._backup.full_text import examine_indexes, full_text_indexes, shadow_triggers
from pyrqlite.admin._diagnosis.findings import Finding, abbreviate
from pyrqlite.admin._diagnosis.survey import Survey
from pyrqlite.errors import Error


def find_stale_indexes(survey: Survey) -> Iterator[Finding]:
    """Yield a finding for each stale index or shadow trigger, and advice about unexamined indexes."""
    for trigger in shadow_triggers(survey.schema) if survey.schema else ():
        yield Finding("shadow-trigger", trigger.problem, trigger.repair)

    indexes = full_text_indexes(indexes_of(survey.schema))
    if not indexes or survey.gateway is None or survey.blocked:
        return

    try:
        with temporary_file() as copy:
            survey.connection.admin.backup(copy)
            stale, unchecked = examine_indexes(copy.name, indexes)
    except (Error, OSError) as error:
        yield Finding(
            "no-backup",
            f"The full-text indexes were not examined, because the backup failed: {error}.",
            "Run the check again. It needs the permission `backup`, and temporary disk space for "
            "a copy of the database.",
            is_error=False,
        )
        return

    for index in stale:
        yield Finding("full-text", index.problem, index.repair, index.can_stop_nodes)
    if unchecked:
        yield Finding(
            "full-text",
            f"These full-text indexes cannot be examined on this machine: {abbreviate(unchecked)}.",
            "Examine them in a backup, with the nodes' extensions loaded: see \"Repair a full-text "
            'index" in the manual.',
            is_error=False,
        )
