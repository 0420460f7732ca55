"""Rewrite statements to transfer many values as one JSON string, built or parsed by SQLite.

This is called *packing*. It bypasses rqlite's own value conversion, which is slower and can be
lossy.

    module            packs                    without it
    packed_query      query results            reads would be slower and could alter values
    packed_returning  RETURNING results        rqlite would drop rows for SQL it cannot parse
    bulk_insert       executemany parameters   each row would need a separate statement

The expressions that pack a single value are in `_plan/binding/result_columns.py`.
`captured_returning` stores RETURNING rows on the server, and `row_window` lets a cursor fetch from
a large result without unpacking all of it.
"""
