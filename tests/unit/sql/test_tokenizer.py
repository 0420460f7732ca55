"""The tokenizer finds the same token boundaries as SQLite."""

import re
from collections.abc import Sequence
from contextlib import closing

import apsw
import pytest
from hypothesis import assume, example, given
from hypothesis import strategies as st

from pyrqlite._sql.identifiers import quote_name, quote_string, words
from pyrqlite._sql.tokenizer import Token, TokenKind, significant, unquote
from tests.support.all_tokens import tokenize
from tests.support.properties import examples
from tests.support.sqlite_oracle import module_arguments

TEXTS = st.text(st.characters(exclude_characters="\0", codec="utf-8"), max_size=30)
WORDS = words(
    r"""a ab _x x X select 1 12 0x1F 0x 1.5 .5 1. 1e5 1e 1E+3 1_0 1__0 5x ' '' 'it''s' '--' '/*' " ""
    "a""b" "a;b" ` `a``b` [ [a,b] ] x'00' X'0f' x'0' x'zz' ? ?1 ?12 :a @b $c $c::d $c(e) :f(g) @h::i :: : @ $
    # #a ( ) (a) (a,b) , ; . + - * / % = == < <= <> > >= >> << != ! | || & ~ -> ->> -- --c /* */ /*c*/ /**/
    \\ ^ { }"""
)
BEYOND_ASCII = [
    "\u00e9",
    "\u017f",
    "\uff00",
    "\u0663",
    "?\u0663",
    "1\u0663",
    "\xa0",
    "\ufeff",
    "\u2028",
]
FRAGMENTS = st.sampled_from([*sorted(WORDS), *BEYOND_ASCII, *" \n\t\r\f\v", "--c\n"])
NASTY = st.lists(FRAGMENTS, max_size=12).map("".join)


@given(TEXTS | NASTY)
@examples(170)
def test_joined_tokens_are_the_text(sql: str) -> None:
    tokens = tokenize(sql)
    assert "".join(token.text for token in tokens) == sql
    assert all(token.text == sql[token.start : token.end] for token in tokens)
    assert significant(sql) == [token for token in tokens if token.kind is not TokenKind.SPACE]


def _split(sql: str, tokens: Sequence[Token]) -> list[str] | None:
    """Split tokens into arguments as SQLite would. Return None for unbalanced parentheses."""
    arguments: list[str] = []
    current: list[Token] = []
    depth = 0
    for token in tokens:
        depth += {"(": 1, ")": -1}.get(token.text, 0)
        if depth < 0:
            return None
        if token.text == "," and depth == 0:
            arguments.append(_text(sql, current))
            current = []
        else:
            current.append(token)
    if depth:
        return None
    arguments.append(_text(sql, current))
    return [argument for argument in arguments if argument]  # SQLite drops empty arguments


def _text(sql: str, tokens: Sequence[Token]) -> str:
    return sql[tokens[0].start : tokens[-1].end] if tokens else ""


# SQLite rejects misplaced underscores in numbers during parsing, not during tokenization.
_UNDERSCORES = re.compile(r"\d_(?!\d)|\d__|\d\._\d")


@given(NASTY)
@example("a /*,*/ , b --,\n , 'c,' , [d,] , \"e,\" , `f,`")
@example("1.5e3,.5,5.,0x1F")
@example("x'00ff', x'0', x")
@example("$a::b(c), d")
@examples(500)
def test_tokens_end_where_they_end_in_sqlite(sql: str) -> None:
    tokens = significant(sql)
    wanted = _split(sql, tokens)
    assume(wanted is not None and not _UNDERSCORES.search(sql))
    found = module_arguments(sql)
    # An unterminated comment or quote would swallow the closing parenthesis.
    assume(found != "incomplete input")
    if any(token.kind is TokenKind.ILLEGAL for token in tokens):
        assert isinstance(found, str)
        assert "unrecognized token" in found
    else:
        assert list(found) == wanted


@given(st.lists(st.sampled_from([*":@$#()[]'\"`;a ", "::", "x'", "\xa0"]), max_size=7).map("".join))
@example(":a(;)")
@example(":a(\xa0;)")
@example(":a(;")
@example("[a;")
@example("'a'';")
@example("x'a';")
@examples(300)
def test_illegal_tokens_end_where_they_end_in_sqlite(text: str) -> None:
    # A virtual table's arguments can be any tokens, so the parser has no error to report first.
    sql = f"CREATE VIRTUAL TABLE t USING missing({text}"
    with closing(apsw.Connection(":memory:")) as sqlite, pytest.raises(apsw.SQLError) as caught:
        sqlite.execute(sql)

    message = str(caught.value)
    illegal = [token.text for token in significant(sql) if token.kind is TokenKind.ILLEGAL]
    if message.startswith("unrecognized token"):
        assert illegal
        assert message == f'unrecognized token: "{illegal[0]}"'
    elif message == "incomplete input":
        assert not illegal


@pytest.mark.parametrize(
    ("sql", "kinds"),
    [
        ("SELECT a", [TokenKind.WORD, TokenKind.WORD]),
        ("'a''b'", [TokenKind.STRING]),
        ('"a""b"', [TokenKind.QUOTED]),
        ("[a]", [TokenKind.QUOTED]),
        ("x'00'", [TokenKind.BLOB]),
        ("x'0'", [TokenKind.ILLEGAL]),
        ("1.5e-3", [TokenKind.NUMBER]),
        ("0x1F", [TokenKind.NUMBER]),
        ("1_000", [TokenKind.NUMBER]),
        ("12ab", [TokenKind.ILLEGAL]),
        ("?1", [TokenKind.PARAMETER]),
        (":a", [TokenKind.PARAMETER]),
        ("@a", [TokenKind.PARAMETER]),
        ("$a::b(c)", [TokenKind.PARAMETER]),
        ("a->>'$.b'", [TokenKind.WORD, TokenKind.OPERATOR, TokenKind.STRING]),
        ("-- c\n/* d */", []),
        ("/* open", []),
        ("'open", [TokenKind.ILLEGAL]),
        ("'a'' b", [TokenKind.ILLEGAL]),
        ("[a; b", [TokenKind.ILLEGAL]),
        (":a(b c", [TokenKind.ILLEGAL, TokenKind.WORD]),
        (":a(\xa0)", [TokenKind.PARAMETER]),
    ],
)
def test_kinds(sql: str, kinds: list[TokenKind]) -> None:
    assert [token.kind for token in significant(sql)] == kinds


@given(TEXTS)
@examples(100)
def test_quoting_round_trip(text: str) -> None:
    for quoted in (quote_name(text), quote_string(text), f"`{text.replace('`', '``')}`"):
        [token] = tokenize(quoted)
        assert unquote(token.text) == token.name == text
