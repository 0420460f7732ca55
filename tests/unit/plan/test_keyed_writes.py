"""Only an FTS5 index with a built-in tokenizer is known to accept any document."""

from __future__ import annotations

from contextlib import closing

import apsw
import pytest

from pyrqlite._plan.effects.keyed_writes import keyed_write
from pyrqlite._sql.statement import parse
from tests.support.sqlite_oracle import schema_of


@pytest.mark.parametrize(
    ("module", "is_accepted"),
    [
        ("fts5(body /* , tokenize=custom */)", True),
        ("fts5(body, tokenize=porter)", True),
        ("""FTS5(body, tokenize="'porter' 'ASCII' tokenchars '='")""", True),
        ("fts5(body, tokenize=custom)", False),
        ("fts5(body, tok=custom)", False),
        ("fts5(body, tokenize='porter custom')", False),
        ("fts4(body)", False),
    ],
)
def test_modules_and_tokenizers(module: str, is_accepted: bool) -> None:
    with closing(apsw.Connection(":memory:")) as plain:
        plain.register_fts5_tokenizer("custom", lambda *_: lambda *_: ())
        plain.execute(f"CREATE VIRTUAL TABLE search USING {module}")

        insert = keyed_write(parse("INSERT INTO search VALUES (?)"), schema_of(plain))

    assert (insert is not None and insert.values is not None) == is_accepted
