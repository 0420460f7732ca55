"""Tests that pass on SQLite but not on rqlite, by package and documented limit."""

KNOWN: dict[str, dict[str, list[str]]] = {
    "sqlite-utils": {
        "FTS4 ranking calls a Python function on a virtual table (docs/sqlite3.md)": [
            "tests/test_fts.py::test_disable_fts_keeps_triggers_for_similarly_named_table",
            "tests/test_fts.py::test_enable_fts",
            "tests/test_fts.py::test_enable_fts_escape_table_names",
            "tests/test_fts.py::test_enable_fts_with_triggers",
            "tests/test_fts.py::test_fts4_replace_migrates_legacy_triggers[True]",
            "tests/test_fts.py::test_fts4_replace_with_same_configuration_preserves_index",
            "tests/test_fts.py::test_fts4_trigger_tracks_changed_rowid",
            "tests/test_fts.py::test_fts_tokenize[4]",
            "tests/test_fts.py::test_fts_triggers_keep_updates_and_deletes_in_sync[FTS4]",
            "tests/test_fts.py::test_populate_fts",
            "tests/test_fts.py::test_populate_fts_escape_table_names",
            "tests/test_fts.py::test_replace_switches_fts_versions_with_triggers",
            "tests/test_fts.py::test_search_duplicate_columns_are_deduped",
            "tests/test_fts.py::test_search_limit_offset",
            "tests/test_fts.py::test_search_where[FTS4]",
            'tests/test_introspect.py::test_detect_fts_double_quotes["leading-FTS4]',
            'tests/test_introspect.py::test_detect_fts_double_quotes[has"quote-FTS4]',
            'tests/test_introspect.py::test_detect_fts_double_quotes[quote"_percent%\\\\tail-FTS4]',
            'tests/test_introspect.py::test_detect_fts_double_quotes[trailing"-FTS4]',
            'tests/test_introspect.py::test_detect_fts_quoted_prefix[a-a"b-False-FTS4]',
            'tests/test_introspect.py::test_detect_fts_quoted_prefix[a-a"b-True-FTS4]',
            'tests/test_introspect.py::test_detect_fts_quoted_prefix[back\\\\slash-back\\\\slash"next-False-FTS4]',
            'tests/test_introspect.py::test_detect_fts_quoted_prefix[back\\\\slash-back\\\\slash"next-True-FTS4]',
            'tests/test_introspect.py::test_detect_fts_quoted_prefix[docs-docs"-False-FTS4]',
            'tests/test_introspect.py::test_detect_fts_quoted_prefix[docs-docs"-True-FTS4]',
            'tests/test_introspect.py::test_detect_fts_quoted_prefix[has"quote-has"quote"next-False-FTS4]',
            'tests/test_introspect.py::test_detect_fts_quoted_prefix[has"quote-has"quote"next-True-FTS4]',
            'tests/test_introspect.py::test_detect_fts_quoted_prefix[u_-u_"v-False-FTS4]',
            'tests/test_introspect.py::test_detect_fts_quoted_prefix[u_-u_"v-True-FTS4]',
            'tests/test_introspect.py::test_detect_fts_quoted_prefix[x%-x%"y-False-FTS4]',
            'tests/test_introspect.py::test_detect_fts_quoted_prefix[x%-x%"y-True-FTS4]',
        ],
    }
}
