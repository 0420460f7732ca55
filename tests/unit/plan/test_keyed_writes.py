"""Only some FTS5 and `vec0` tables are known to accept any write of a known shape."""

from contextlib import closing

import apsw
import pytest

from pyrqlite._plan.effects.keyed_writes import keyed_write
from pyrqlite._sql.schema import Schema, SchemaObject, Table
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


@pytest.mark.parametrize(("index", "is_known"), [("", True), ("INDEXED BY rescore()", False)])
def test_vector_index_may_reject_a_delete(index: str, is_known: bool) -> None:
    definition = f"CREATE VIRTUAL TABLE near USING vec0(e float[8] {index})"
    schema = Schema(
        tables={
            "near": Table("near", "virtual", definition),
            "near_rowids": Table("near_rowids", "table", "CREATE TABLE near_rowids (id)"),
        },
        objects={
            "near": [SchemaObject("table", "near", "near", definition, 1)],
            "near_rowids": [SchemaObject("table", "near_rowids", "near_rowids", "", 2)],
        },
    )

    delete = keyed_write(parse("DELETE FROM near WHERE rowid = ?"), schema)

    assert delete is not None
    assert (delete.values is not None) == is_known
