"""The GLOB that stands in for a case-sensitive LIKE treats escapes as SQLite does."""

from contextlib import closing
from itertools import product

import apsw
import pytest

from pyrqlite import NotSupportedError
from pyrqlite._sql.pragmas.like_to_glob import with_case_sensitive_like
from pyrqlite._sql.statement import parse


@pytest.mark.every_case
@pytest.mark.parametrize("escape", "\\%_*?[]^a")
def test_every_short_pattern(escape: str) -> None:
    letters = sorted({escape, *"%_[*b\x01\x06"})
    words = ["".join(word) for length in range(4) for word in product(letters, repeat=length)]
    like = f"SELECT ?1, text FROM word WHERE text LIKE ?1 ESCAPE '{escape}'"
    glob = with_case_sensitive_like(parse(like)).text

    with closing(apsw.Connection(":memory:")) as sqlite:
        sqlite.execute("PRAGMA case_sensitive_like = ON; CREATE TABLE word (text)")
        sqlite.executemany("INSERT INTO word VALUES (?)", zip(words))

        expected = sqlite.executemany(like, zip(words)).fetchall()
        assert sqlite.executemany(glob, zip(words)).fetchall() == expected


@pytest.mark.parametrize("escape", ["", "ab", "\x01"])
def test_other_escapes_are_refused(escape: str) -> None:
    with pytest.raises(NotSupportedError, match="ESCAPE must be a string literal"):
        with_case_sensitive_like(parse(f"SELECT 'a' LIKE 'a' ESCAPE '{escape}'"))
