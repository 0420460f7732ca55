"""Make the server run a script's query to its end.

rqlite takes one step of a query that is sent as a write. It would miss an error at the second row,
and continue the script.
"""

from pyrqlite._sql import tree
from pyrqlite._sql.statement import Statement, StatementKind


def in_one_step(statement: Statement, sql: str) -> str:
    """Return SQL that evaluates all of a query's rows before it returns one.

    `sql` is the text to send for `statement`. It is unchanged unless that is a query of many rows.

    >>> query = parse("SELECT json(body) FROM page")
    >>> print(in_one_step(query, query.text))
    WITH _pyrqlite_rows AS MATERIALIZED (SELECT json(body) FROM page) SELECT count(*) FROM _pyrqlite_rows
    """
    if statement.kind is not StatementKind.READ or not isinstance(statement.tree, tree.Query):
        return sql

    select = statement.tree.select
    if select is not None and select.from_ is None:
        return sql

    # SQLite would not evaluate the unused columns of an ordinary subquery.
    return f"WITH _pyrqlite_rows AS MATERIALIZED ({sql}) SELECT count(*) FROM _pyrqlite_rows"
