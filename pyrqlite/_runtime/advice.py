"""Codes for errors whose advice only a Python program can follow. The shell gives other advice."""

from enum import StrEnum


class Advice(StrEnum):
    """A member's name is the code, and its value is the advice in the error's message or note."""

    BACKUP = "use connection.admin.backup()"
    ATTACH = (
        "use a separate cluster for each database, or attach a local file with pyrqlite.sqlite3"
    )
    SCRIPT = "Run it with executescript(), which commits first and returns no rows"
    INSERT_ROWS = "insert them with executemany()"
    CHANGES = "It also omits per-row counts for executemany(). Use cursor.rowcount"
    TOTAL_CHANGES = "Sum cursor.rowcount instead"
    SMALLER_BATCHES = "give executemany() smaller batches"
    TIME_ZONE = "convert the time in Python"
    PYTHON_FUNCTION = (
        "The server cannot call Python functions or collations. Do this work in the application, or"
    )
    FORCE_LOAD = "call admin.load() with force=True"


def with_advice[E: Exception](error: E, advice: Advice | None) -> E:
    """Give `error` the code of the advice that it contains, and return it."""
    vars(error)["_advice"] = advice
    return error


def advice_of(error: BaseException) -> Advice | None:
    """Return the code of an error, or of the error whose message it repeats."""
    source = error if hasattr(error, "_advice") else error.__cause__ or error.__context__
    return getattr(source, "_advice", None)
