"""Validate a transaction's results, and commit its writes.

- `commit`: sends the writes, with an assertion that the read set is unchanged.
- `validate`: reruns statements and compares their results to rule out false conflicts.
- `rerun_order`: which of those statements must follow the buffered writes.
- `deferred_rowids`: resolves rowids that SQLite generates only at commit.

Special cases, which an ordinary transaction does not use:

- `reader_snapshot`: keeps a transaction that has only read at its snapshot after a result changes.
- `related_keys`: finds the foreign keys that the commit of a migration must check.
"""
