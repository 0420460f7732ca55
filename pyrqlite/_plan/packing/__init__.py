"""Rewrite statements so that many values travel as one JSON text, which SQLite itself writes or reads.

This is called packing. It bypasses rqlite's own conversion of values, which is slower and not always exact.

    module            packs                      without it
    packed_query      the rows of a query        values could change on their way, and reads would be slower
    packed_returning  the rows of a RETURNING    rqlite would drop them if its parser does not know the statement
    bulk_insert       the rows of executemany    each row would be a statement of its own

The SQL expressions that pack a single value are in `_plan/binding/result_columns.py`.
`row_window` lets a cursor fetch from a large result that stays packed.
"""
