"""A plain SQL shell, which `manage.py dbshell` uses for piped input or without Harlequin."""

from __future__ import annotations

import sys
from collections.abc import Iterable
from contextlib import suppress
from importlib import import_module
from sqlite3 import complete_statement

from django.core.management import CommandError

from pyrqlite import Connection, Error
from pyrqlite.hooks import split_statements

_HELP = "End each statement with a semicolon, and the session with Ctrl-D."
_UNCOMMITTED = "The input ended without COMMIT, so the transaction was rolled back."
# Input with a null character or a wrong encoding raises ValueError.
_ERRORS = (Error, ValueError)


def run_script(connection: Connection, lines: Iterable[str]) -> None:
    """Run statements as they arrive. Raise CommandError at the first error."""
    sql = ""
    try:
        for line in lines:
            sql += line
            # The first test avoids scanning a long INSERT again for each of its lines.
            if ";" in line and complete_statement(sql):
                _execute(connection, sql)
                sql = ""

        _execute(connection, sql)  # the last statement needs no semicolon
        if connection.in_transaction:
            raise CommandError(_UNCOMMITTED)
    except _ERRORS as error:
        raise CommandError(error) from error
    finally:
        connection.rollback()


def interact(connection: Connection) -> None:
    """Prompt for statements and run them, until the user ends the input."""
    with suppress(ImportError):
        import_module("readline")  # gives `input` line editing and a history

    _report(_HELP)
    _report("On nodes with -fk, foreign keys are enforced, and deletes can cascade.")

    while True:
        try:
            _execute(connection, _read_statements())
        except EOFError:
            break
        except _ERRORS as error:
            _report(f"Error: {error}")
        except KeyboardInterrupt:
            _report("\nInterrupted. A write or COMMIT that was already sent may still be applied.")
            if connection.in_transaction:
                connection.rollback()  # an interrupted transaction cannot continue
                _report("The transaction was rolled back.")

    _report("")
    if connection.in_transaction:
        connection.rollback()
        _report(_UNCOMMITTED)


def _read_statements() -> str:
    """Read lines until they end with a complete statement. Ctrl-C discards them."""
    try:
        line = input("rqlite> ")
        if line.startswith("."):
            _report(f"Dot commands are not supported. {_HELP}")
            return ""

        sql = f"{line}\n"
        while sql.strip() and not complete_statement(sql):
            sql += input("   ...> ") + "\n"
    except KeyboardInterrupt:
        _report("")
        return ""

    return sql


def _execute(connection: Connection, sql: str) -> None:
    for statement in split_statements(sql):
        cursor = connection.execute(statement)
        if cursor.description:
            for row in cursor:
                sys.stdout.write("|".join(map(_format_value, row)) + "\n")
            sys.stdout.flush()


def _format_value(value: object) -> str:
    if value is None:
        return ""
    if isinstance(value, bytes):
        return f"X'{value.hex().upper()}'"
    return str(value)


def _report(message: str) -> None:
    sys.stderr.write(f"{message}\n")
