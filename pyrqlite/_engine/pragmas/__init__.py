"""Run the PRAGMAs that `_sql/pragmas` describes, and give later statements their effect.

    pragma_emulation       accept a PRAGMA in the client, and return its result
    emulated_tables        the `pragma_*` tables of those PRAGMAs
    setting_effects        rewrite or refuse a later statement
    foreign_keys_pragma    `foreign_keys`
    deferred_foreign_keys  `defer_foreign_keys`, if it is set before a transaction begins
    integrity_checks       `integrity_check`, `quick_check` and a full-text table's check
    legacy_alter           RENAME TO under `legacy_alter_table`

Three settings act where a write is planned or sent: `recursive_triggers` in `_plan/effects`, and
`locking_mode` and `max_page_count` in `_database/writes`.
"""
