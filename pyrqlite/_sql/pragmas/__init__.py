"""What each PRAGMA means. `_engine/pragmas` is the other half, which runs them.

Clients share the server's SQLite connections. A setting would be missing on other nodes, would be
lost on restart, and could affect other clients. Setting a PRAGMA is therefore allowed only if it is
stored in the database file, only tunes performance, or is emulated by the driver.

    pragma_table       one row for each PRAGMA: its kind, traits, reader and setter
    pragma_settings    the settings that a connection keeps, and their setters
    pragma_statements  look up a statement in the table
    pragma_references  find and replace the `pragma_*` tables in a statement
    like_to_glob       rewrite LIKE for `case_sensitive_like`

To support a PRAGMA, add its row to `PRAGMAS`. If the connection keeps its value, also add a field
and a setter to `pragma_settings.py`. If its result needs a request, add a function to `_ANSWERS` in
`_engine/pragmas/pragma_emulation.py`.
"""
