"""Serializable transactions on a server that keeps none open between requests: optimistic concurrency control.

The client records its statements, and keeps its writes back. The commit applies them in one request, provided that
nothing the transaction has read has changed.

- `transaction`: the life cycle, and the owner of all state. Start there.
- `log`: the statements so far, with the read set and the write set.
- `workspace`: a local SQLite in which statements see the transaction's own writes.
- `statements`: runs a statement, and adds it to the log.
- `validation`: checks the read set, and commits.
- `read_policy`: decides where a transaction may read, and when its reads are validated.
- `pending_schema`: the schema after the transaction's uncommitted DDL.
- `dry_run_cost`: counts dry runs, in which the server runs the writes so far and rolls them back.
- `key_checks`: checks the foreign keys of many tables in one dry run.
- `migration_lock`: decides when a migration locks the database.
- `reflection_cache`: answers questions about the schema after the transaction's own DDL.
"""
