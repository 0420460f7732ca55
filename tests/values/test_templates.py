"""Identifier quoting in template strings, tested against a server."""

from contextlib import closing

import pytest

import pyrqlite
from tests.support.servers import RunningServer
from tests.support.templates import Interpolation, name, t


@pytest.mark.parametrize("autocommit", [True, False])
@pytest.mark.parametrize(
    ("verb", "end"),
    [
        ("SELECT *", ""),
        ("DELETE", ""),
        ("DELETE", " RETURNING *"),
    ],
)
def test_unknown_identifier_is_not_a_string_literal(
    server: RunningServer, autocommit: bool, verb: str, end: str
) -> None:
    """Otherwise a user who controls the column and the value could match all rows."""
    start = f"{verb} FROM t WHERE "
    with closing(pyrqlite.connect(server.url, autocommit=autocommit)) as connection:
        connection.execute(t("CREATE TABLE t (", name("a b"), ")"))
        connection.execute("INSERT INTO t VALUES (1), (2)")
        connection.commit()
        with pytest.raises(pyrqlite.ProgrammingError, match="no such column"):
            connection.execute(t(start, name("x"), " = ", Interpolation("x"), end))
        assert connection.execute(t(start, name("a b"), f" = 1{end}")).rowcount == 1
        connection.commit()
