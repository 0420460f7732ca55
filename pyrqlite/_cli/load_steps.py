"""The steps that move a file to a cluster: check it, send it, and compare the cluster with it."""

from __future__ import annotations

import argparse
import sys
from contextlib import ExitStack

from pyrqlite._cli.arguments import confirm, connect
from pyrqlite._cli.progress import step
from pyrqlite._move.contents import Contents, read_contents
from pyrqlite._move.files import has_wal, merged_copy
from pyrqlite._move.preflight import existing_tables, find_concerns, some_of
from pyrqlite.admin import _backups
from pyrqlite.admin._files import FileUpload, SourceFile, open_source, temporary_file
from pyrqlite.connection import Connection
from pyrqlite.errors import AccessDeniedError, Error, OutcomeUnknownError, ProgrammingError

# The nodes answer when they have stored the file. The timeout grows with its size, at this slow rate.
_BYTES_PER_SECOND = 500_000
_HOW_TO_COMPARE = "`pyrqlite compare URL FILE` shows whether the cluster has the data of the file."


def load(options: argparse.Namespace) -> int:
    """Take all steps; return 0 if the cluster then has the data of the file."""
    with connect(options.url) as connection, ExitStack() as stack:
        try:
            source = _open(options, stack)
            contents = _read(source) if source.is_database or options.is_boot else None
            if not _may_send(connection, source, options):
                print("Nothing was changed.")
                return 0 if options.dry_run else 1
        except KeyboardInterrupt as interrupt:
            interrupt.add_note("Nothing was changed.")
            raise
        _send(connection, source, is_boot=options.is_boot)
        if contents is None:
            print(
                f"Ran the SQL of {source.name}. Only a SQLite file can be compared with the cluster."
            )
            return 0
        try:
            print(f"Loaded {source.name}.", flush=True)
            return _print_comparison(connection, source, contents)
        except (Error, OSError, KeyboardInterrupt) as error:
            error.add_note(f"The file was loaded, but not compared. {_HOW_TO_COMPARE}")
            raise


def compare(options: argparse.Namespace) -> int:
    """Take only the last step."""
    with connect(options.url) as connection, ExitStack() as stack:
        source = _open(options, stack)
        return _print_comparison(connection, source, _read(source))


def _open(options: argparse.Namespace, stack: ExitStack) -> SourceFile:
    """Open and check the file. If a part of its data is in its WAL, open a copy that has both."""
    name, check = options.file, not options.no_check
    if is_split := name != "-" and has_wal(name):
        print(
            f"warning: a part of the data is in the WAL, {name}-wal. That part is included. If a program "
            "still uses the file, stop it: its later writes do not reach the cluster.",
            flush=True,
        )
    with step("Checking the file"):
        if is_split:
            return stack.enter_context(merged_copy(name, check=check))
        return stack.enter_context(
            open_source(sys.stdin.buffer if name == "-" else name, check=check)
        )


def _read(source: SourceFile) -> Contents:
    if not source.is_database:
        raise ProgrammingError(
            f"{source.name} is not a SQLite file: only `pyrqlite load` takes SQL"
        )
    with step("Reading its tables"):
        return read_contents(source.file.name)


def _may_send(connection: Connection, source: SourceFile, options: argparse.Namespace) -> bool:
    """Print what will matter on the cluster, and return whether the user wants to load the file."""
    try:
        concerns = find_concerns(source.file.name, connection) if source.is_database else []
        tables = existing_tables(connection)
    except AccessDeniedError as error:
        print(f"warning: the file cannot be checked against the cluster: {error}", flush=True)
        return not options.dry_run and confirm(options, "This may replace data of the cluster.")
    for concern in concerns:
        print(f"{'missing' if concern.is_missing else 'warning'}: {concern.message}.", flush=True)
    if source.is_database and not concerns:
        print("The schema needs no change for this cluster.", flush=True)
    if any(concern.is_missing for concern in concerns) and not options.allow_missing:
        raise ProgrammingError(
            "the server lacks what the file needs: nothing was sent. Start each rqlited with the extension "
            "(-extensions-path), change the schema, or add --allow-missing"
        )
    if tables:
        effect = "The file replaces all of it" if source.is_database else "The SQL may change it"
        consequence = f"The cluster has data ({some_of(tables)}). {effect}."
        if not options.dry_run:
            return confirm(options, consequence)
        print(consequence)
    if options.dry_run:
        return False
    return not (concerns and sys.stdin.isatty()) or confirm(options, "There are warnings.")


def _send(connection: Connection, source: SourceFile, *, is_boot: bool) -> None:
    session, timeout = connection.session, connection.session.options.timeout
    if timeout is not None:
        timeout += source.size / _BYTES_PER_SECOND
    with step("Sending, then waiting for the nodes") as progress:
        upload = FileUpload(source, progress)
        try:
            connection.run(
                _backups.boot(session, upload, None, timeout)
                if is_boot
                else _backups.load(session, upload, timeout)
            )
        except (KeyboardInterrupt, OutcomeUnknownError) as error:
            if upload.left:  # a node ignores a request that is not complete
                error.add_note("The file was not sent completely. Nothing was changed.")
            elif source.is_database:
                error.add_note(
                    "The file was sent, and the nodes may still be loading it. They will have all of the old data "
                    f"or all of the new. {_HOW_TO_COMPARE}"
                )
            else:
                error.add_note("The SQL was sent, and may still run. Look at the data.")
            raise


def _print_comparison(connection: Connection, source: SourceFile, wanted: Contents) -> int:
    """Print a line for each table; return 0 if the leader has what the file has, else 1."""
    with temporary_file() as copy:
        with step("Reading the cluster") as progress:
            connection.admin.backup(copy, progress=progress)
        with step("Comparing"):
            found = read_contents(copy.name)
    names = sorted(wanted.keys() | found.keys())
    width = max(map(len, names))
    print(f"{'table':{width}}  {'rows in file':>12}  {'in cluster':>12}")
    for name in names:
        pair = wanted.get(name), found.get(name)
        left, right = ("-" if each is None else f"{each.rows:,}" for each in pair)
        print(
            f"{name:{width}}  {left:>12}  {right:>12}  {'equal' if pair[0] == pair[1] else 'DIFFERS'}"
        )
    if found != wanted:
        print(f"The cluster DIFFERS from {source.name}.")
        return 1
    print(f"The cluster has the same schema and rows as {source.name}.")
    return 0
