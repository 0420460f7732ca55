"""Inspect and prepare SQLite files for import into a cluster and for export.

`standalone_file` makes a file self-contained. `table_checksums` and `changed_rows` compare two files.
`application_tables` tells whether a database is empty.
"""
