"""SQLAlchemy and Alembic tests that pass on SQLite but fail on rqlite, with the reasons.

Tests and classes are named by pytest node ID, without the database suffix of the class name.
"""

import re

_ATTACH = "ATTACH is refused: rqlite has one database"
_NO_KEY = "an INSERT that inserted nothing has no key; sqlite3 reports the previous rowid"
_PAGES = "a page of insertmanyvalues has 10,000 rows, since each page is a request"
_GAPS = "the driver reserves keys, which can leave gaps, so the test passes intermittently"
_CONFLICT = "a concurrently changed row raises SerializationError instead of StaleDataError"

# Skipped because they fail intermittently, or fail during setup and leave tables behind.
SKIPPED = {
    "test/dialect/sqlite/test_dialect.py::AttachedDBTest": _ATTACH,
    "test/dialect/sqlite/test_reflection.py::KeywordInDatabaseNameTest": _ATTACH,
    "test/sql/test_insert_exec.py::InsertManyValuesTest::test_insert_returning_defaults": _GAPS,
}

# Expected failures. Remove a test from this list when it starts to pass.
FAILING = {
    "test/dialect/sqlite/test_on_conflict.py::OnConflictTest::"
    "test_on_conflict_do_nothing_connectionless": _NO_KEY,
    "test/dialect/sqlite/test_on_conflict.py::OnConflictTest::"
    "test_on_conflict_do_update_no_row_actually_affected": _NO_KEY,
    "test/orm/inheritance/test_basic.py::VersioningTest::test_save_update": _CONFLICT,
    "test/orm/test_versioning.py::AlternateGeneratorTest::test_child_row_switch_two": _CONFLICT,
    "test/orm/test_versioning.py::ServerVersioningTest::test_concurrent_mod_err_expire_on_commit": _CONFLICT,
    "test/orm/test_versioning.py::VersioningTest::test_basic": _CONFLICT,
    **{
        f"test/sql/test_insert_exec.py::InsertManyValuesTest::test_page_size_adjustment[{where}-None]": _PAGES
        for where in (
            "conn_execution_option",
            "engine",
            "exec_execution_option",
            "stmt_execution_option",
        )
    },
}

# Deselected Alembic tests.
ALEMBIC = {
    **dict.fromkeys(
        ("test_fk_points_to_me_sqlite_refinteg", "test_selfref_fk_sqlite_refinteg"),
        "they expect the rebuild of a referenced table to fail with foreign keys on; here it works",
    ),
    "(BatchRoundTripTest and test_change_type and not boolean)": (
        "it expects the string 'd1' to become the integer 0; here the migration fails, as on PostgreSQL"
    ),
    **dict.fromkeys(("test_pre_cache_multiple_schemas", "test_compare_include_schemas"), _ATTACH),
    "test_run_compare": "it expects 60 or 95 statements as with SQLite; this dialect sends 2 or 36",
}


def reason(node: str, listed: dict[str, str]) -> str | None:
    """Return the reason why a test or its class is listed, or None if neither is listed."""
    name = re.sub(r"_(rqlite|sqlite)\+[^:]*", "", node, count=1)
    without_parameters = name.partition("[")[0]
    names = (name, without_parameters, without_parameters.rpartition("::")[0])
    return next((listed[candidate] for candidate in names if candidate in listed), None)
