"""Find the notes that are nearest to an embedding, with sqlite-vec (`pip install sqlite-vec`).

Usage: python vector_search.py FILE

The extension runs on the server, so this program passes its path to the embedded server. For a
cluster, start every rqlited with `-extensions-path /path/to/vec0.so` (`vec0.dylib` on macOS), and
connect without the `embedded` option. `pyrqlite cluster` and `python -m rqlite_embedded` accept
`--extensions-path`. If the nodes lack the extension, statements fail with "no such module: vec0".
"""

import sys
from collections.abc import Iterable
from contextlib import closing

import sqlite_vec
from sqlalchemy import Engine, LargeBinary, column, create_engine, insert, select, table
from sqlite_vec import serialize_float32

import pyrqlite

# The data is in an ordinary table, and its vectors are in a vec0 table with the same keys.
SCHEMA = """
CREATE TABLE note (id INTEGER PRIMARY KEY, body TEXT NOT NULL);
CREATE VIRTUAL TABLE note_vector USING vec0(id INTEGER PRIMARY KEY, embedding float[3]);
"""
NEAREST = """
SELECT body FROM note_vector JOIN note USING (id)
WHERE embedding MATCH ? AND k = 2 ORDER BY distance
"""

# With `table()` instead of `Table`, SQLAlchemy's `create_all` does not try to create them.
note = table("note", column("id"), column("body"))
vectors = table(
    "note_vector", column("id"), column("embedding", LargeBinary), column("k"), column("distance")
)


def import_notes(connection: pyrqlite.Connection, notes: Iterable[tuple[str, list[float]]]) -> None:
    """Store notes in one transaction. For a large import, pass a few thousand at a time."""
    with connection.transaction():
        for body, embedding in notes:
            cursor = connection.execute("INSERT INTO note (body) VALUES (?)", [body])
            # Unlike JSON, a blob needs no request before the commit.
            row = (cursor.lastrowid, serialize_float32(embedding))
            connection.execute("INSERT INTO note_vector VALUES (?, ?)", row)


def add_and_search(engine: Engine, body: str, embedding: list[float]) -> list[str]:
    """Store a note through SQLAlchemy, and return the two nearest notes, which include itself."""
    vector = serialize_float32(embedding)
    search = (
        select(note.c.body)
        .join_from(vectors, note, vectors.c.id == note.c.id)
        .where(vectors.c.embedding.bool_op("MATCH")(vector), vectors.c.k == 2)
        .order_by(vectors.c.distance)
    )
    with engine.begin() as connection:
        key = connection.scalar(insert(note).values(body=body).returning(note.c.id))
        connection.execute(insert(vectors).values(id=key, embedding=vector))
        return list(connection.scalars(search))


def main(file: str) -> None:
    embedded = {"extensions_path": sqlite_vec.loadable_path()}

    with closing(pyrqlite.connect(f"file:{file}", embedded=embedded)) as connection:
        connection.executescript(SCHEMA)
        notes = [("tea", [1.0, 0, 0]), ("coffee", [0.9, 0.3, 0]), ("rain", [0, 0, 1.0])]
        import_notes(connection, notes)
        nearest = connection.execute(NEAREST, [serialize_float32([1, 0.1, 0])])
        print([body for (body,) in nearest])

    engine = create_engine(f"sqlite+rqlite:///{file}", connect_args={"embedded": embedded})
    print(add_and_search(engine, "snow", [0, 0.2, 1]))
    engine.dispose()


if __name__ == "__main__":
    main(sys.argv[1])
