"""Rebuild a table while other clients write to it, and cancel if anything would be lost.

Usage: adapt the URL, the table's name, its new definition and the copied columns, and run the script.

In autocommit mode, write `with connection.transaction(), connection.migration():` instead, and remove
the call of `rollback()` from that block.

Two checks cancel the rebuild. After an IntegrityError, call `rollback()` before you use the
connection again.

- IntegrityError about `changed_rows`: a value differs, because the INSERT omits its column, or a new
  type converts it, as from '007' to 7. If you mean that, add the column's name to `changed`.
- IntegrityError about `lost_rows`: the number of rows differs, for example because of ON CONFLICT
  IGNORE. If you mean that, delete those rows first.
- RuntimeError: an index, trigger, view, column, foreign key or AUTOINCREMENT is missing, or a foreign
  key has other actions. If you mean that, remove its entry from `before`.

The checks do not compare defaults, collations, NOT NULL, CHECK constraints, the definitions of indexes
and triggers, or the values of a renamed column. Start from the table's own CREATE statements to keep
those. If a view or another table's trigger uses the table, drop it after you have read `before`, and
create it again before the last check.

Leave `rowid` out of the copy if either table is WITHOUT ROWID. For a table without a key or an index,
also leave it out if the nodes run with -auto-vacuum-int, which can give a row another rowid on each
node. If no node has that flag, you can ignore the DeterminismWarning.
"""

import pyrqlite

OBJECTS = """
    SELECT type, name FROM sqlite_schema WHERE name NOT GLOB '_pyrqlite_*'
    UNION SELECT 'AUTOINCREMENT in', name FROM sqlite_schema
        WHERE name = 'tag' AND sql LIKE '%AUTOINCREMENT%'
    UNION SELECT 'column', name FROM pragma_table_xinfo('tag')
    UNION SELECT 'foreign key', printf(
        '%s to %s ON DELETE %s ON UPDATE %s', "from", lower("table"), on_delete, on_update
    ) FROM pragma_foreign_key_list('tag')
"""

connection = pyrqlite.connect(":memory:")
connection.executescript("CREATE TABLE tag (name UNIQUE); INSERT INTO tag VALUES ('a')")
with connection.migration():
    before = set(connection.execute(OBJECTS))

    connection.execute("CREATE TABLE new_tag (name TEXT PRIMARY KEY)")
    if ("AUTOINCREMENT in", "tag") in before:
        connection.execute(
            "INSERT INTO sqlite_sequence"
            " SELECT 'new_tag', seq FROM sqlite_sequence WHERE name = 'tag'"
        )
    connection.execute("INSERT INTO new_tag (rowid, name) SELECT rowid, name FROM tag")

    changed = set()  # the columns whose values you mean to change
    old, new = (
        {row[1] for row in connection.execute(f"PRAGMA table_xinfo({table})")}
        for table in ("tag", "new_tag")
    )
    kept = sorted((old & new) - changed)
    values = ", ".join(f'typeof("{c}"), "{c}" COLLATE BINARY' for c in kept) or "1"
    # Compare in a write, which blocks nobody now, and covers all rows at the commit.
    connection.execute("""
        CREATE TABLE rebuild_check (
            lost_rows CHECK (lost_rows = 0), changed_rows CHECK (changed_rows = 0)
        )
    """)
    connection.execute(f"""
        INSERT INTO rebuild_check SELECT
            (SELECT count(*) FROM tag) - (SELECT count(*) FROM new_tag),
            EXISTS (SELECT {values} FROM tag EXCEPT SELECT {values} FROM new_tag)
    """)
    connection.execute("DROP TABLE rebuild_check")

    connection.execute("DROP TABLE tag")
    connection.execute("ALTER TABLE new_tag RENAME TO tag")
    # Create the table's indexes and triggers again here.

    if missing := before - set(connection.execute(OBJECTS)):
        connection.rollback()
        raise RuntimeError(f"the rebuild would lose {sorted(missing)}")
connection.commit()
connection.close()
