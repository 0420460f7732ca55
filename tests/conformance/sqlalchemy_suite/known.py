"""SQLAlchemy and Alembic tests that pass on SQLite but fail on rqlite, with the reasons.

Tests are named by pytest node ID, without the database suffix of the class name. A name without
parameters stands for all of them.
"""

_ATTACH = "ATTACH is refused: rqlite has one database"

# Skipped because they fail intermittently, or fail during setup and leave tables behind.
SKIPPED = {
    _ATTACH: """
        test/dialect/sqlite/test_dialect.py::AttachedDBTest::*
        test/dialect/sqlite/test_reflection.py::KeywordInDatabaseNameTest::*""",
    "the driver reserves keys, which can leave gaps, so the test passes intermittently": """
        test/sql/test_insert_exec.py::InsertManyValuesTest::test_insert_returning_defaults""",
}

# Expected failures. Remove a test from this list when it starts to pass.
FAILING = {
    "an INSERT that inserted nothing has no key; sqlite3 reports the previous rowid": """
        */sqlite/test_on_conflict.py::OnConflictTest::test_on_conflict_do_nothing_connectionless
        */sqlite/test_on_conflict.py::OnConflictTest::test_on_conflict_do_update_no_row_actually_affected""",
    "a concurrently changed row raises SerializationError instead of StaleDataError": """
        test/orm/inheritance/test_basic.py::VersioningTest::test_save_update
        test/orm/test_versioning.py::AlternateGeneratorTest::test_child_row_switch_two
        test/orm/test_versioning.py::ServerVersioningTest::test_concurrent_mod_err_expire_on_commit
        test/orm/test_versioning.py::VersioningTest::test_basic""",
    "a page of insertmanyvalues has 10,000 rows, since each page is a request": """
        test/sql/test_insert_exec.py::InsertManyValuesTest::test_page_size_adjustment[*-None]""",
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
