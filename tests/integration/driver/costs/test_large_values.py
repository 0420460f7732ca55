"""Long tokens, values and results take a small multiple of their size in memory."""

import json
from collections.abc import Callable

import pytest

from django_rqlite.let_expressions import TOKEN
from pyrqlite._plan.packing.packed_query import unpack_columns
from pyrqlite._plan.sandboxing.supported_sql import _FORMAT
from pyrqlite._protocol.messages import parts_of
from pyrqlite._sql.parameters import bind_stored
from pyrqlite._sql.tokenizer import significant
from tests.support.meter import peak_of

pytestmark = pytest.mark.every_case


@pytest.mark.main
@pytest.mark.parametrize(
    ("start", "unit", "end"),
    [
        ("x'", "ab", "'"),
        ("x'", "ab", "c'"),
        ("'", "a''", "'"),
        ('"', 'a""', '"'),
        ("`", "a``", "`"),
        ("[", "a", "]"),
        ("", "a", ""),
        ("", " ", ""),
        ("--", "a", "\n"),
        ("/*", "* ", "*/"),
        ("", "1_", "1"),
        ("0x", "f_", "f"),
        ("1.", "1_", "1"),
        (".", "1_", "1"),
        ("1e", "1_", "1"),
        ("1", "a.", ""),
        ("?", "1", ""),
        ("$", "a::", "a"),
        ("$", "::", "a"),
        ("$", "::", ""),
        ("'", "a", ""),
    ],
)
def test_token(start: str, unit: str, end: str) -> None:
    text = start + unit * 50_000 + end
    assert peak_of(lambda: significant(text)) < 4 * len(text)


@pytest.mark.parametrize(
    ("recognize", "unit"),
    [
        (lambda text: bind_stored([text]), "ab"),
        (lambda text: parts_of(["SELECT ?", text]), "ab"),
        (_FORMAT.fullmatch, "a%d"),
        (TOKEN.findall, "a''"),
    ],
    ids=["parameter", "request", "printf format", "Django's SQL"],
)
def test_value(recognize: Callable[[str], object], unit: str) -> None:
    text = f"x'{unit * 50_000}'"
    assert peak_of(lambda: recognize(text)) < 4 * len(text)


def test_a_wide_character_does_not_widen_other_columns(monkeypatch: pytest.MonkeyPatch) -> None:
    # orjson reserves much more memory than it touches.
    monkeypatch.setattr("pyrqlite._plan.packing.packed_query.loads", json.loads)
    texts = [json.dumps([value] * 500, ensure_ascii=False) for value in ("\U0001f600", "a" * 2000)]

    assert peak_of(lambda: unpack_columns(texts, [("", "")] * 2)) < 2 * len(texts[1])
