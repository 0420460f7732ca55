"""What a write does beside changing its own rows, where rqlite hides that or does it differently.

change_counters    `last_insert_rowid()`, `changes()` and `total_changes()`
on_conflict        what SQLite would undo after a violated constraint or a RAISE
foreign_key_uses   whether `PRAGMA foreign_keys` matters to a statement
dump_order         whether a script is a dump that inserts child rows before their parents
pragma_effects     whether `recursive_triggers` or `case_sensitive_like` matters to a statement
"""
