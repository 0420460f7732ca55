"""The SQLite database, and how statements run on it.

`database` owns the `writer` and the readers, each a `session`, on which `execution` runs batches.
A session uses `plans`, `caches` and the `authorizer`, and gets its SQL functions from `functions`,
`extensions` and `libraries`. `state_file`, `open_files` and `marked_database` protect the file, and
`backups` copies it.
"""
