"""The private copy of rows on which a transaction sees its own writes.

- `workspace`: keeps a sandbox, a local SQLite, in step with the log. Start there.
- `prefetch`: fetches and keeps the server's rows for each predicate that the sandbox needs.
- `table_cache`: copies of small tables, which save the fetches of a loop of writes.
- `predicate_queries`: the SQL of those fetches, their size limits, and the decoding of their results.
- `read_dependencies`: adds fetched rows to the read set when a result depends on them.
"""
