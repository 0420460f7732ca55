"""Copy a SQLite file without its free space, which holds deleted data.

An ordinary `VACUUM INTO` needs the functions and collations of the schema, which may exist only on
the server. A stub cannot replace a collation, because it does not know an index's direction. So each
b-tree is declared as an imposter table (https://sqlite.org/imposter.html), whose records SQLite copies
byte for byte and in order, with their rowids. The copy then gets the real schema.
"""

from contextlib import closing

import apsw

# The generated column overflows if SQLite ever computes a row instead of copying its record, which
# would lose columns. `index_info` lists the keys of indexes and of tables without rowids.
_DECLARE_IMPOSTERS = """
    CREATE TEMP TABLE original AS
    SELECT rowid AS id, *, EXISTS (SELECT 1 FROM pragma_index_info(s.name, 'main')) AS is_index
    FROM main.sqlite_schema s;

    PRAGMA writable_schema = ON;
    DELETE FROM main.sqlite_schema;
    INSERT INTO main.sqlite_schema
    SELECT 'table', 't' || id, 't' || id, rootpage, printf(
        'CREATE TABLE t%d (a %s, b AS (abs(-1 << 63)) STORED) %s',
        id, iif(is_index, 'PRIMARY KEY', ''), iif(is_index, 'WITHOUT ROWID', ''))
    FROM temp.original WHERE rootpage;
    PRAGMA writable_schema = RESET;
"""
_RESTORE_SCHEMA = """
    CREATE TEMP TABLE root (name PRIMARY KEY, page);
    INSERT INTO temp.root SELECT name, rootpage FROM copy.sqlite_schema;

    PRAGMA writable_schema = ON;
    DELETE FROM copy.sqlite_schema;
    INSERT INTO copy.sqlite_schema
    SELECT type, o.name, tbl_name, ifnull(page, 0), sql
    FROM temp.original o LEFT JOIN temp.root r ON r.name = 't' || id ORDER BY id;
"""


def compact(path: str, target: str) -> None:
    """Write a compact copy to the new file `target`. The file at `path` is unusable afterwards."""
    with closing(apsw.Connection(path)) as database:
        database.pragma("synchronous", False)
        database.execute(_DECLARE_IMPOSTERS)
        database.execute("VACUUM INTO ?", (target,))
        database.execute("ATTACH ? AS copy", (target,))
        database.execute(_RESTORE_SCHEMA)
