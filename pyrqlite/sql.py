"""Build template strings from a varying number of parts, with the names of `psycopg.sql`.

Example:
    >>> from pyrqlite import sql
    >>> connection = pyrqlite.connect(":memory:", autocommit=True)
    >>> columns = sql.SQL(", ").join(sql.Identifier(name) for name in ["name", "distance"])
    >>> _ = connection.execute(t"CREATE TABLE star ({columns:q})")
    >>> _ = connection.execute("INSERT INTO star VALUES ('Vega', 25), ('Deneb', 2615)")
    >>> filters = sql.SQL(" AND ").join([t"distance > {10}", t"distance < {100}"])
    >>> connection.execute(t"SELECT {columns:q} FROM star WHERE {filters:q}").fetchall()
    [('Vega', 25)]
    >>> connection.close()
"""

from pyrqlite._sql.template_parts import SQL, Identifier

__all__ = ["SQL", "Identifier"]
