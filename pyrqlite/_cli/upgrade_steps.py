"""The stages of `pyrqlite prepare-upgrade`: rehearse, check, set the format and shorten the logs."""

import argparse

from pyrqlite._cli.arguments import confirm, connect
from pyrqlite._cli.rehearsal import changed_indexes, rehearse
from pyrqlite._database.system_tables.stored_format import FORMAT
from pyrqlite.admin._backup import log_reset
from pyrqlite.admin._diagnosis import Diagnosis, check
from pyrqlite.admin._diagnosis.findings import pluralize
from pyrqlite.connection import Connection
from pyrqlite.errors import Error, InterfaceError

# Errors of `check` that this command or the upgrade resolves, or that an upgrade cannot make worse.
_HARMLESS = {"old-log", "version", "voters", "trigger", "function"}
# Errors that the operator may be about to resolve, if the nodes keep their version.
_OF_FLAGS = {"foreign-keys", "extensions", "zones"}
# Advice which means that `check` could not look for damage.
_INCOMPLETE = {"unexamined", "uncounted", "no-backup"}


def prepare_upgrade(options: argparse.Namespace) -> int:
    """Run the command and return the exit code."""
    with connect(options.url) as connection:
        session = connection._session
        if session.options.is_embedded:
            raise InterfaceError("an embedded database has no Raft log, and needs no preparation")

        try:
            _say("Checking the user's permissions on every node.")
            number = connection._run(log_reset.read_format(session))
            addresses = connection._run(log_reset.node_addresses(session))
            connection._run(log_reset.check_permissions(session, addresses))

            if options.rqlited is None:
                _say("No new program is tested, because --rqlited was not given.")
            elif not (_passes_rehearsal(options) and _keeps_indexes(connection, options)):
                return 1

            # Once the logs are short, no replay can restore a write that a node has skipped.
            _say("Checking the cluster.")
            if not _is_healthy(check(options.url, password=connection.options.password), options):
                return 1

            if 0 < number < FORMAT and not confirm(
                options,
                f"The database will get format {FORMAT}. Applications with an older release of "
                "pyrqlite can then only read.",
            ):
                _say("Nothing was changed.")
                return 1
        except (Error, OSError, KeyboardInterrupt) as error:
            error.add_note("Nothing was changed.")
            raise

        try:
            _say(f"Stopping the writes of releases before format {FORMAT}.")
            connection._run(log_reset.set_format(session))
            _say("Shortening every node's Raft log.")
            connection._run(log_reset.shorten_logs(session, addresses))
        except (Error, KeyboardInterrupt) as error:
            error.add_note("Do not restart or add a node until this command has succeeded.")
            raise

    ready = f"No earlier write is left in the Raft log of {pluralize(len(addresses), 'node')}."
    if options.rqlited is not None:
        ready += " Upgrade one node, and run this command again before the next."
    _say(ready)
    return 0


def _passes_rehearsal(options: argparse.Namespace) -> bool:
    _say(f"Testing {options.rqlited} on three scratch nodes.")
    problems = rehearse(options.rqlited, options.port)
    for problem in problems:
        _say(problem)
    if problems:
        _say("Do not upgrade to this rqlited with this release of pyrqlite. Nothing was changed.")
    return not problems


def _keeps_indexes(connection: Connection, options: argparse.Namespace) -> bool:
    _say("Checking the indexes with the new SQLite, on a scratch node.")
    changed, unchecked = changed_indexes(connection, options.rqlited, options.port)
    for index in unchecked:
        _say(f"note: The index {index} could not be examined. Run REINDEX after the upgrade.")
    for index in changed:
        _say(f"The index {index} needs REINDEX, because the new SQLite computes other entries.")
    if changed:
        _say(
            "While the nodes differ, no form of such an index is right on all of them. Drop it "
            "before the upgrade, and create it again afterwards. Nothing was changed."
        )
    return not changed


def _is_healthy(diagnosis: Diagnosis, options: argparse.Namespace) -> bool:
    accepted = _HARMLESS
    if options.rqlited is None:
        accepted = _HARMLESS | _OF_FLAGS

    kinds = {finding.kind for finding in diagnosis.errors} - accepted
    kinds |= {finding.kind for finding in diagnosis.findings} & _INCOMPLETE
    if kinds:
        _say(f"{diagnosis}\nResolve this, and run the command again. Nothing was changed.")
        return False

    _say(diagnosis.summary)
    for finding in diagnosis.findings:
        if finding.kind not in ("old-log", "version"):
            _say(f"note: {finding.problem}")
    return True


def _say(text: str) -> None:
    print(text, flush=True)
