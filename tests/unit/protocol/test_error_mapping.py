"""Mapping server error messages to exception classes."""

import copy
import pickle
import sqlite3

import pytest

import pyrqlite
from pyrqlite import errors
from pyrqlite._protocol.error_mapping import http_error, statement_error

# (message, exception class, SQLite error name)
TEXTS = [
    ("UNIQUE constraint failed: t.a", "IntegrityError", "SQLITE_CONSTRAINT_UNIQUE"),
    ("UNIQUE constraint failed: t.a, t.b", "IntegrityError", "SQLITE_CONSTRAINT_UNIQUE"),
    ("UNIQUE constraint failed: index 'i'", "IntegrityError", "SQLITE_CONSTRAINT_UNIQUE"),
    ("NOT NULL constraint failed: t.n", "IntegrityError", "SQLITE_CONSTRAINT_NOTNULL"),
    ("CHECK constraint failed: c > 0", "IntegrityError", "SQLITE_CONSTRAINT_CHECK"),
    ("FOREIGN KEY constraint failed", "IntegrityError", "SQLITE_CONSTRAINT_FOREIGNKEY"),
    (
        "cannot store TEXT value in INTEGER column st.a",
        "IntegrityError",
        "SQLITE_CONSTRAINT_DATATYPE",
    ),
    ("datatype mismatch", "IntegrityError", "SQLITE_MISMATCH"),
    ("string or blob too big", "DataError", "SQLITE_TOOBIG"),
    ("integer overflow", "OperationalError", "SQLITE_ERROR"),
    ("no such table: x", "InvalidStatementError", "SQLITE_ERROR"),
    ("no such table: main.x", "InvalidStatementError", "SQLITE_ERROR"),
    ("no such column: x", "InvalidStatementError", "SQLITE_ERROR"),
    (
        'no such column: "x" - should this be a string literal in single-quotes?',
        "InvalidStatementError",
        "SQLITE_ERROR",
    ),
    ("no such function: sqrt", "InvalidStatementError", "SQLITE_ERROR"),
    ("no such function: REGEXP", "InvalidStatementError", "SQLITE_ERROR"),
    ("no such index: i", "InvalidStatementError", "SQLITE_ERROR"),
    ("no such view: v", "InvalidStatementError", "SQLITE_ERROR"),
    ("no such trigger: g", "InvalidStatementError", "SQLITE_ERROR"),
    ("no such module: m", "InvalidStatementError", "SQLITE_ERROR"),
    ("no such collation sequence: c", "InvalidStatementError", "SQLITE_ERROR"),
    ("ambiguous column name: x", "InvalidStatementError", "SQLITE_ERROR"),
    ("table x already exists", "InvalidStatementError", "SQLITE_ERROR"),
    ("index i already exists", "InvalidStatementError", "SQLITE_ERROR"),
    (
        "there is already another table or index with this name: x",
        "InvalidStatementError",
        "SQLITE_ERROR",
    ),
    ("table e has no column named c", "InvalidStatementError", "SQLITE_ERROR"),
    ("table e has 5 columns but 2 values were supplied", "InvalidStatementError", "SQLITE_ERROR"),
    ("2 values for 3 columns", "InvalidStatementError", "SQLITE_ERROR"),
    ("all VALUES must have the same number of terms", "InvalidStatementError", "SQLITE_ERROR"),
    ('near "x": syntax error', "InvalidStatementError", "SQLITE_ERROR"),
    ("incomplete input", "InvalidStatementError", "SQLITE_ERROR"),
    ('unrecognized token: "#"', "InvalidStatementError", "SQLITE_ERROR"),
    ("wrong number of arguments to function abs()", "InvalidStatementError", "SQLITE_ERROR"),
    ("misuse of aggregate: sum()", "InvalidStatementError", "SQLITE_ERROR"),
    ("sub-select returns 2 columns - expected 1", "InvalidStatementError", "SQLITE_ERROR"),
    ("row value misused", "InvalidStatementError", "SQLITE_ERROR"),
    ("duplicate column name: a", "InvalidStatementError", "SQLITE_ERROR"),
    ("table sqlite_master may not be modified", "InvalidStatementError", "SQLITE_ERROR"),
    ("table sqlite_sequence may not be dropped", "InvalidStatementError", "SQLITE_ERROR"),
    ("cannot modify v because it is a view", "InvalidStatementError", "SQLITE_ERROR"),
    ("too many SQL variables", "InvalidStatementError", "SQLITE_ERROR"),
    ("not enough args to execute query: want 2 got 1", "InvalidStatementError", "SQLITE_ERROR"),
    (
        "1st ORDER BY term out of range - should be between 1 and 2",
        "InvalidStatementError",
        "SQLITE_ERROR",
    ),
    (
        "SELECTs to the left and right of UNION do not have the same number of result columns",
        "InvalidStatementError",
        "SQLITE_ERROR",
    ),
    (
        "ON CONFLICT clause does not match any PRIMARY KEY or UNIQUE constraint",
        "InvalidStatementError",
        "SQLITE_ERROR",
    ),
    ("attempt to write a readonly database", "InvalidStatementError", "SQLITE_READONLY"),
    ("attempt to change database via query operation", "InvalidStatementError", "SQLITE_READONLY"),
    ("disallowed pragma", "NotSupportedError", "SQLITE_AUTH"),
    ("query timeout", "OperationalError", "SQLITE_INTERRUPT"),
    ("interrupted", "OperationalError", "SQLITE_INTERRUPT"),
    ("database is locked", "OperationalError", "SQLITE_BUSY"),
    ("database or disk is full", "OperationalError", "SQLITE_FULL"),
    ("disk I/O error", "OperationalError", "SQLITE_IOERR"),
    ("database disk image is malformed", "DatabaseError", "SQLITE_CORRUPT"),
    ("malformed JSON", "OperationalError", "SQLITE_ERROR"),
    ("bad JSON path: 'x'", "OperationalError", "SQLITE_ERROR"),
    ("what a trigger said", "OperationalError", "SQLITE_ERROR"),
    ("", "OperationalError", "SQLITE_ERROR"),
]


@pytest.mark.parametrize(("text", "kind", "name"), TEXTS)
def test_statements(text: str, kind: str, name: str) -> None:
    error = statement_error(text)
    assert type(error) is getattr(errors, kind)
    assert error.sqlite_errorname == name
    # The `sqlite3` module lacks the names that are newer than its SQLite.
    expected = getattr(sqlite3, name, error.sqlite_errorcode)
    assert error.sqlite_errorcode == expected
    assert text in str(error)
    assert isinstance(error, getattr(sqlite3, kind.replace("InvalidStatement", "Operational")))


@pytest.mark.parametrize("function", ["regexp", "REGEXP", "sqrt", "POWER", "log2"])
def test_missing_functions_get_an_extension_hint(function: str) -> None:
    assert "-extensions-path" in str(statement_error(f"no such function: {function}"))


@pytest.mark.parametrize("function", ["sqrty", "my_pow", "explain"])
def test_misspelled_functions_get_no_extension_hint(function: str) -> None:
    assert "-extensions-path" not in str(statement_error(f"no such function: {function}"))


@pytest.mark.parametrize(
    ("status", "word"),
    [
        (401, "password"),
        (404, "rqlite"),
        (405, "rqlite"),
        (413, "less"),
        (413, "embedded server"),
        (503, "majority"),
        (418, "418"),
    ],
)
def test_statuses_have_advice(status: int, word: str) -> None:
    error = http_error(status, "body\n", "http://h:1")
    assert word in str(error)
    assert "http://h:1" in str(error)
    assert (error.http_status, error.body, error.node) == (status, "body\n", "http://h:1")


CLASSES = [
    *(
        "Error",
        "InterfaceError",
        "DatabaseError",
        "DataError",
        "OperationalError",
        "IntegrityError",
    ),
    *("InternalError", "ProgrammingError", "NotSupportedError"),
]


@pytest.mark.parametrize("name", CLASSES)
def test_exception_hierarchy_matches_sqlite3(name: str) -> None:
    ours, theirs = getattr(pyrqlite, name), getattr(sqlite3, name)
    assert issubclass(ours, theirs)
    assert issubclass(ours, pyrqlite.Error)
    parent = theirs.__mro__[1].__name__
    if parent != "Exception":
        assert issubclass(ours, getattr(pyrqlite, parent))


def test_outcome_unknown_is_operational() -> None:
    assert issubclass(pyrqlite.OutcomeUnknownError, pyrqlite.OperationalError)
    assert issubclass(pyrqlite.Warning, sqlite3.Warning)


def test_errors_of_the_driver_itself_have_no_sqlite_code() -> None:
    error = pyrqlite.OperationalError("x")
    assert error.sqlite_errorname is None
    assert error.sqlite_errorcode is None
    assert (error.http_status, error.body, error.node) == (None, None, None)


@pytest.mark.parametrize("again", [copy.copy, lambda error: pickle.loads(pickle.dumps(error))])
def test_errors_can_be_sent_to_other_processes(again: object) -> None:
    error = http_error(503, "leader not found", "http://h:1")
    error.sqlite_errorname = "SQLITE_BUSY"
    counterpart = again(error)  # type: ignore[operator]
    assert (type(counterpart), str(counterpart), vars(counterpart)) == (
        type(error),
        str(error),
        vars(error),
    )


@pytest.mark.parametrize("kind", ["OperationalError", "ProgrammingError"])
def test_sql_error_matches_sqlite3_and_pep_249_classes(kind: str) -> None:
    error = statement_error("duplicate column name: a")
    assert isinstance(error, getattr(sqlite3, kind))
    assert isinstance(error, getattr(pyrqlite, kind))


def test_serialization_error_looks_like_sqlite_busy() -> None:
    error = pyrqlite.SerializationError("run it again", "SELECT 1")
    assert "database is locked" in str(error)
    assert (error.sqlite_errorcode or 0) & 0xFF == 5  # SQLITE_BUSY
    counterpart = copy.copy(error)
    assert (str(counterpart), vars(counterpart)) == (str(error), vars(error))


def test_http_in_place_of_https() -> None:
    body = "Client sent an HTTP request to an HTTPS server.\n"
    error = http_error(400, body, "http://h:1")
    assert type(error) is errors.OperationalError
    assert "use https://" in str(error)


@pytest.mark.every_case
@pytest.mark.parametrize(
    "template",
    [
        "bad JSON path: '{}'",
        "not an array element: '{}'",
        'malformed MATCH expression: [] "{}]',
        'fts5: syntax error near ""{}""',
        'expected integer, got ""{}""',
        "no such column: {}",
        "no such table: a {}",
        "no such database: {}",
        "unknown special query: {}",
        "unknown tokenizer: {}",
        "parse error in rank function: {}",
        "unable to open database: {}",
        "near \"'{}'\": syntax error",
        'unrecognized token: "\'{}"',
        "CHECK constraint failed: a != '{}'",
        "error in view v: no such column: {}",
    ],
)
def test_repeated_input_does_not_choose_the_class(template: str) -> None:
    usual = statement_error(template.format("word"))
    for phrase, _, _ in TEXTS:
        error = statement_error(template.format(phrase))
        assert (type(error), error.sqlite_errorname) == (type(usual), usual.sqlite_errorname), (
            phrase
        )


def test_refusal_must_be_the_whole_path() -> None:
    refusal = "bad JSON path: 'pyrqlite refuses: this'"
    assert type(statement_error(refusal)) is errors.NotSupportedError
    assert type(statement_error(f"no such column: {refusal}")) is errors.InvalidStatementError
