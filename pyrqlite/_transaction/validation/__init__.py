"""The validation and write phases of optimistic concurrency control.

- `commit`: sends the writes, guarded by an assertion that nothing in the read set is newer.
- `validate`: runs steps again and compares their results, to tell a real conflict from a false one.
- `deferred_rowids`: finds the rowids that SQLite generates only at the commit.
"""
