"""Long chains of operators stay within SQLite's expression depth limit."""

from contextlib import closing

import apsw
import pytest

from pyrqlite._sql.operator_chains import join_terms


@pytest.mark.parametrize("count", [1, 50, 51, 2000, 2501])
def test_all_terms_are_kept_in_order(count: int) -> None:
    sql = join_terms("||", (f"'{n},'" for n in range(count)))
    with closing(apsw.Connection("")) as sqlite:
        assert sqlite.execute(f"SELECT {sql}").get == "".join(f"{n}," for n in range(count))
