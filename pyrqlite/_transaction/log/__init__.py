"""The record of what a transaction has read and written so far.

- `statement_log`: the `StatementLog`, which owns all of the following. Start there.
- `log_entries`: one statement, with its result and the means to run it again.
- `read_set`: the regions that the results depend on, and which steps other clients may have invalidated.
- `version_probe`: updates the read set and the schema from the answers of nodes. Only this module sends requests.
- `schema_snapshot`: the definitions that the statements were planned with.
- `row_cache`: rows of earlier queries, which save the workspace a fetch.
- `known_keys`: the largest primary keys, for choosing the next ones.
- `digest`: checksums that replace large results.
- `deferred_copies`: the bulk copies of a migration, which only the commit runs.
"""
