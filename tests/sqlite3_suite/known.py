"""What fails of CPython's own tests of `sqlite3`: the reasons, each with its tests.

A test is written `Class.test`, and may be a pattern. If several reasons fit, the first counts.
"""

from __future__ import annotations

import sys
from collections.abc import Mapping
from fnmatch import fnmatchcase

# The newest Python whose tests were looked through.
NEWEST = (3, 13)

# They start processes, or change what later tests use.
NOT_RUN = {
    "the driver has a command line of its own": "test_cli",
    "it starts a program that uses the standard library's sqlite3": """
        MultiprocessTests.* *.test_autocommit_disabled_implicit_shutdown""",
    "it tests sqlite3.adapt() and the keys of sqlite3.adapters, which no program needs": """
        ObjectAdaptationTests.*""",
}

# The reason of tests that pass, though a later pattern fits.
PASSES = ""
# The others run, and have to fail: a test that passes is to be taken off the list.
FAILING = {
    PASSES: """
        FunctionTests.test_func_deterministic_* FunctionTests.test_func_non_deterministic
        FunctionTests.test_param_surrogates FunctionTests.test_too_large_int
        WindowFunctionTests.test_win_clear_function CollationTests.test_create_collation_not_ascii""",
    "the server cannot call functions of this program": """
        FunctionTests.* AggregateTests.* WindowFunctionTests.* Authorizer*Tests.* ProgressTests.*
        CollationTests.test_col* CollationTests.test_create_* *.test_bpo37347 *.test_collation
        *.test_executescript_step_through_select *.test_table_lock_cursor_non_readonly_select""",
    "a blob is read and written as a whole": "BlobTests.*",
    "limits and settings of SQLite are the server's": """
        *.test_connection_limits *.test_connection_config *.test_execute_too_many_params
        *.test_cursor_executescript_too_large_script *.test_large_sql
        *.test_trace_too_much_expanded_sql *.test_pragma""",
    "threads may share a connection": "ThreadTests.test_check_* *.test_thread_safety",
    "a trace shows what the program executes, without values and without BEGIN and COMMIT": """
        IsolationLevel*.test_isolation_level_[bdei]* *.test_autocommit_compat_*
        *.test_trace_expanded_sql""",
    "with autocommit=False, a transaction begins with the first statement": """
        *.test_autocommit_disabled* *.test_autocommit_enabled_then_disabled""",
    "OR FAIL keeps a part of what a statement does: refused in transactions": """
        *.test_last_row_id_insert_o_r *.test_on_conflict_fail""",
    "an INSERT that did nothing has no key; sqlite3 shows that of an earlier one": """
        *.test_last_row_id_on_ignore""",
    "a result arrives complete: its rows are counted, and need no connection or cursor": """
        *.test_rowcount_select *.test_use_after_close RecursiveUseOfCursors.*
        *.test_recursive_cursor_use""",
    "a method that has no effect, or is not supported, does not look whether the connection is closed": """
        *.test_closed_create_* *.test_closed_set_* *.test_interrupt_on_closed_db""",
    "a dump has other statements, so that a cluster can load it and keeps its other tables": """
        *.test_dump_autoincrement *.test_dump_virtual_tables""",
    "a copy has only what is committed": "*.test_table_dump *.test_table_dump_filter",
    "a copy is complete before the callback of backup() is called, and has free pages": """
        BackupTests.test_modifying_progress BackupTests.test_progress""",
    "a Row is a tuple": """
        *.test_sqlite_row_hash_cmp *.test_sqlite_row_index""",
    "names of files have to be Unicode": "*.test_open_*undecodable*",
    "a converter is also called for empty blobs": "*.test_convert_zero_sized_blob",
    "a connection that is called, as in connection('SELECT 1'), makes a statement of the C code": """
        *.test_closed_call *.test_connection_signature *.test_disallow_instantiation
        *.test_surrogates""",
    "the C code looks whether __init__ was called": """
        *.test_uninit_operations *_constructor_call_check *.test_connection_bad_reinit""",
    "the error for a wrong argument has another class, text or code": """
        *.test_bad_target_in_transaction *.test_bad_target_same_connection
        *.test_database_source_name
        *.test_connection_init_bad_isolation_level *.test_invalid_isolation_level_type
        *.test_set_isolation_level *.test_cursor_wrong_class *.test_invalid_factory
        *.test_fake_cursor_class *.test_execute_non_iterable *.test_error_code_on_exception
        *.test_cursor_executescript_with_null_characters
        *.test_error_in_conform *.test_deserialize_corrupt_database *.test_deserialize_wrong_args""",
    "SQLite, and so the driver, does not take '/*' at the very end for a comment": """
        *.test_execute_with_appended_comments""",
    "errors of a trace function are not shown": "*.test_trace_bad_handler",
    "an adapter that empties the list of parameters causes a ProgrammingError, not an IndexError": """
        RegressionTests.test_bind_mutating_list""",
}
# Newer Pythons warn of more, and have tests for it.
_WARNINGS = {
    (3, 11): "*.test_optimized_unicode",
    (3, 12): """
        *.test_deprecated_version *.test_execute_named_param_and_sequence
        *.test_convert_timestamp_microsecond_padding *.test_type_map_usage
        DateTimeTests.test_date_time_sub_* DateTimeTests.test_sql*""",
    (3, 13): """
        *.test_connect_positional_arguments *.test_connection_resource_warning
        *.test_connection_factories *.test_connection_factory_as_positional_arg
        *.test_trace_keyword_args""",
}
FAILING["the warnings of sqlite3 about a program are not repeated"] = " ".join(
    names for version, names in _WARNINGS.items() if sys.version_info >= version
)


def reason(name: str, listed: Mapping[str, str]) -> str | None:
    """Return the reason for which a test is on the list; None if it is not."""
    for found, names in listed.items():
        if any(fnmatchcase(name, pattern) for pattern in names.split()):
            return found or None
    return None
