"""Run a migration's statements. `_plan/migrations` is the other half, which plans table changes.

A `migration()` block sets `transaction.migration`, and `dispatch` calls its `follow` before each
statement. Add a rule for a migration's statements there. Add a rule that changes a table without
copying it to `_plan/migrations/in_place.py`.

- `migration`: `Migration`, which decides on the database lock. Start here.
- `reflection`: answers schema queries after uncommitted DDL without a dry run. An ordinary
  transaction also uses it after ten dry runs.
- `local_reflection`: recognizes those queries.
- `reused_keys`: keeps a revision's new rows from inheriting the children of deleted rows. It also
  applies to an Alembic revision outside a block.
"""
