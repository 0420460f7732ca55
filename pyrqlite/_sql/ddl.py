"""What the text of a CREATE tells beyond SQLite's pragmas."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from itertools import pairwise

from pyrqlite._sql import tree
from pyrqlite._sql.identifiers import fold, quote_text
from pyrqlite._sql.select import split_commas
from pyrqlite._sql.statement import Statement, at_depth_zero, closing
from pyrqlite._sql.tokens import Token, significant

Tokens = Sequence[Token]

_TABLE_CONSTRAINTS = frozenset({"CONSTRAINT", "PRIMARY", "UNIQUE", "CHECK", "FOREIGN"})


@dataclass(frozen=True)
class ForeignKey:
    """A REFERENCES clause: the columns that refer, as written, their parent, folded, and whether it is only
    enforced at the end of a transaction."""

    columns: tuple[str, ...]
    parent: str
    is_deferred: bool


@dataclass(frozen=True)
class TableText:
    """`collations`, `generated` (the expressions of generated columns) and `replaces_null` (NOT NULL ON
    CONFLICT REPLACE) go by folded column name; `checks` are the expressions of the CHECK constraints;
    `resolves_conflicts` says whether a constraint has an ON CONFLICT clause of its own."""

    collations: Mapping[str, str]
    generated: Mapping[str, Tokens]
    replaces_null: frozenset[str]
    checks: Sequence[Tokens]
    resolves_conflicts: bool
    autoincrement: bool
    foreign_keys: Sequence[ForeignKey]


def read_table(sql: str) -> TableText:
    """Read the text of an ordinary table as `sqlite_schema` holds it."""
    tokens = significant(sql)
    collations: dict[str, str] = {}
    generated: dict[str, Tokens] = {}
    replaces_null: set[str] = set()
    checks: list[Tokens] = []
    foreign_keys: list[ForeignKey] = []
    for definition in filter(None, _list(tokens)):
        is_column = definition[0].keyword not in _TABLE_CONSTRAINTS
        name = fold(definition[0].name)
        for index, token in at_depth_zero(definition, 0):
            following = definition[index + 1 :]
            if not following:
                break
            if token.keyword == "CHECK":
                checks.append(following[1 : closing(following, 0)])
            elif is_column and token.keyword == "COLLATE":
                collations[name] = following[0].name.upper()
            elif is_column and token.keyword == "AS":
                generated[name] = following[1 : closing(following, 0)]
        if is_column and "NOT NULL ON CONFLICT REPLACE" in _words(definition):
            replaces_null.add(name)
        foreign_keys += _foreign_keys(definition, is_column)
    words = _words(tokens)
    return TableText(
        collations,
        generated,
        frozenset(replaces_null),
        checks,
        "ON CONFLICT" in words,
        "AUTOINCREMENT" in words,
        foreign_keys,
    )


def _list(tokens: Tokens) -> list[Tokens]:
    """Return what is between the commas in the first parentheses."""
    opening = next((i for i, token in enumerate(tokens) if token.text == "("), len(tokens))
    ranges = split_commas(tokens, opening + 1, closing(tokens, opening))
    return [tokens[start:stop] for start, stop in ranges]


def _words(tokens: Tokens) -> str:
    return " ".join(token.keyword for token in tokens)


def _foreign_keys(definition: Tokens, is_column: bool) -> Iterator[ForeignKey]:
    words = _words(definition)
    is_deferred = "INITIALLY DEFERRED" in words and "NOT DEFERRABLE" not in words
    for token, parent in pairwise(definition):
        if token.keyword == "REFERENCES":
            columns = [definition] if is_column else filter(None, _list(definition))
            names = tuple(column[0].name for column in columns)
            yield ForeignKey(names, fold(parent.name), is_deferred)


@dataclass(frozen=True)
class TriggerText:
    """`event` is INSERT, UPDATE or DELETE; `writes` are the folded names of the tables that the body writes,
    `inserts` of those into which it inserts; `ignores` says whether it can skip a row with RAISE(IGNORE)."""

    event: str
    tokens: Tokens
    writes: frozenset[str]
    inserts: frozenset[str]
    ignores: bool


def read_trigger(sql: str) -> TriggerText:
    """Read the text of a trigger as `sqlite_schema` holds it."""
    tokens = significant(sql)
    words = [token.keyword for token in tokens]
    event = next((word for word in words[2:] if word in ("INSERT", "UPDATE", "DELETE")), "")
    begin = words.index("BEGIN", 3) if "BEGIN" in words[3:] else len(words)
    return TriggerText(
        event,
        tokens,
        frozenset(fold(tokens[index].name) for index in _targets(words, begin)),
        frozenset(
            fold(table.name) for into, table in pairwise(tokens[begin:]) if into.keyword == "INTO"
        ),
        any(
            token.keyword == "RAISE" and following.keyword == "IGNORE"
            for token, following in zip(tokens, tokens[2:], strict=False)
        ),
    )


def _targets(words: Sequence[str], begin: int) -> Iterator[int]:
    """Yield the indexes of the names of the tables that the body's statements write."""
    for index in range(begin, len(words) - 1):
        word = words[index]
        if word == "INTO" or (word == "FROM" and words[index - 1] == "DELETE"):
            yield index + 1
        elif word == "UPDATE" and words[index - 1] != "DO":
            yield index + 3 if words[index + 1] == "OR" and index + 3 < len(words) else index + 1


def query_of_create(statement: Statement) -> int | None:
    """Return the index of the query in CREATE TABLE ... AS; None for any other statement."""
    if statement.verb != "CREATE" or "TABLE" not in {t.keyword for t in statement.tokens[:3]}:
        return None
    for index, token in statement.top_level():
        if token.text == "(":  # columns follow
            return None
        if token.keyword == "AS":
            return index + 1
    return None


def no_effect_query(statement: Statement) -> str | None:
    """Return a query that is true if DDL with IF [NOT] EXISTS has nothing to do; None for other statements."""
    if statement.verb not in ("CREATE", "DROP"):
        return None
    match statement.tree:
        case tree.Create(if_not_exists=True, kind=kind, name=tree.ObjectName(None, name)):
            return f"SELECT EXISTS ({_objects_named(name)} AND type = {quote_text(kind)})"
        case tree.Drop(if_exists=True, name=tree.ObjectName(None, name)):
            return f"SELECT NOT EXISTS ({_objects_named(name)})"
    return None


def _objects_named(name: tree.Name) -> str:
    return f"SELECT 1 FROM sqlite_schema WHERE name = {quote_text(name.text)} COLLATE NOCASE"
