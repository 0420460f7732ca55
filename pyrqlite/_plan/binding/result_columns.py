"""Derive the result columns of a query from its text and the schema: names, declared types and packings.

rqlite's JSON does not carry every SQLite value exactly. So the driver wraps each column in a *packing*, SQL that
encodes its value without loss. The response then describes the wrapped columns, and not the program's. Without
this module, the server would have to describe the original query too, each time.

Where a name or a type is not certain, the functions return None and the server is asked. The rewritten query
returns the schema version, which shows whether the names came from an outdated schema.

The module also builds the faster forms for a lookup by key, `ByKey` and `ManyKeys`. `_plan/packing` has the
general form, and decodes the responses.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

from pyrqlite._plan.binding.where_terms import is_found_by_key
from pyrqlite._sql import tree
from pyrqlite._sql.identifiers import quote_name
from pyrqlite._sql.schema import Schema, Table
from pyrqlite._sql.statement import Statement
from pyrqlite._sql.text_edits import Edit, splice


def _by_type(cases: str) -> str:
    """Return the packing with these WHEN clauses. Values of other types travel as they are."""
    return f"CASE typeof({{0}}) {cases} ELSE {{0}} END"


_STORED_CASES = "WHEN 'blob' THEN json_array(hex({0}))"
_EXACT_CASES = "WHEN 'text' THEN {0}||'' " + _STORED_CASES
_HEX_CASES = "WHEN 'text' THEN json_array(hex({0}),hex('a')) " + _STORED_CASES

# SQL for a value inside a JSON array; `{0}` is the value.
#
# An integer or NULL.
PLAIN = "{0}"
# A stored value: no function has made it, so SQLite does not take a text for JSON. A list of one marks a blob.
STORED = _by_type(_STORED_CASES)
# Any value: `||''` removes the mark by which SQLite takes a text for JSON.
EXACT = _by_type(_EXACT_CASES)
# Any value, for texts that may be invalid UTF-8: they travel as hex too, with a letter that shows the encoding.
HEX = _by_type(_HEX_CASES)

# A REAL, for a SQLite that writes only 15 digits into JSON. printf() writes enough of them, but beyond about 1e100
# and 1e-80 the last ones are wrong. Such a number is scaled by a power of two, which loses nothing, and travels
# as a list of its digits and the exponent.
_LONG_REAL = (
    "json(CASE"
    """ WHEN abs({0})>1e230 THEN printf('["%!0.20g",1024]',{0}/{k}/{k}/{k}/{k})"""
    """ WHEN abs({0})>1e76 THEN printf('["%!0.20g",512]',{0}/{k}/{k})"""
    """ WHEN abs({0})>1e-76 OR {0}=0 THEN printf('%!0.20g',{0})"""
    """ WHEN abs({0})>1e-230 THEN printf('["%!0.20g",-512]',{0}*{k}*{k})"""
    """ ELSE printf('["%!0.20g",-1024]',{0}*{k}*{k}*{k}*{k}) END)"""
).replace("{k}", f"{2**256:.18e}")
_WITH_LONG_REALS = {PLAIN: PLAIN} | {
    _by_type(cases): _by_type(f"{cases} WHEN 'real' THEN {_LONG_REAL}")
    for cases in (_STORED_CASES, _EXACT_CASES, _HEX_CASES)
}

_VERSION_QUERY = "SELECT schema_version FROM pragma_schema_version"
SCHEMA_VERSION = f"({_VERSION_QUERY})"
# SQLite's limits on the columns of a result and the arguments of a function. The schema version takes a column.
_MAX_COLUMNS, MAX_ARGUMENTS = 2000, 100


def with_long_reals(packing: str) -> str:
    """Return a packing that is exact even if the server's JSON functions round a REAL."""
    return _WITH_LONG_REALS[packing]


class ResultColumns(NamedTuple):
    """What the driver knows of a result before it sends the query."""

    described: list[tuple[str, str]]  # names and declared types
    packings: tuple[str, ...]  # for each column, the SQL that packs a value
    schema_version: int | None  # of the schema that this was derived from; None if it needed none
    by_key: ByKey | None  # the faster form, if the query finds a row by its key


class ByKey(NamedTuple):
    """The form of a lookup by key: it returns the schema version, then a JSON array for each row.

    For a few rows, the server runs this faster than the general form, which has one array for each column.
    """

    head: str  # replaces the text before `start`
    start: int  # where the FROM clause begins
    tail: str = ""  # follows the text
    many: ManyKeys | None = None  # set if concurrent runs can be merged into one query

    def query(self, text: str) -> str:
        """Return the SQL to send, given the text of the original query."""
        return f"{self.head}{text[self.start :]}{self.tail}"


class ManyKeys(NamedTuple):
    """The form that merges several runs of one lookup by key into a single query.

    It returns the schema version, then for each run the JSON array of its row, or NULL if it has found none.
    """

    head: str
    row: str  # the placeholders of one run
    tail: str

    def query(self, runs: int) -> str:
        """Return the SQL for this number of runs. Its parameters are those of all runs, concatenated."""
        return f"{self.head}{','.join([self.row] * runs)}{self.tail}"


class _Output(NamedTuple):
    """A column of a result."""

    name: str  # unless it has an alias
    declared_type: str  # in lower case; empty for an expression
    packing: str  # the SQL that packs a value
    column: str | None = None  # the column of a table that it shows


def count_columns(statement: Statement) -> int | None:
    """Return the number of columns of a query, or None if only the server can tell it."""
    match statement.tree:
        case tree.Query(cores=[tree.Values(rows), *_]):
            return len(rows[0].items)
        case tree.Query(cores=[tree.Select(columns=columns), *_]):
            return None if any(isinstance(each, tree.Star) for each in columns) else len(columns)
    return None


def shows_columns(statement: Statement) -> bool:
    """Return whether `known_columns` needs the schema: an entry of the select list is a column."""
    return any(isinstance(entry.value, tree.Reference) for entry in _select_list(statement.tree))


def known_columns(statement: Statement, schema: Schema) -> ResultColumns | None:
    """Return the columns of a SELECT, or None if only the server can tell them.

    That is so for `*`, compound queries, and columns of anything but tables.
    """
    entries = _select_list(statement.tree)
    tables = _tables_read(statement.tree, schema) if shows_columns(statement) else []
    if tables is None or not 0 < len(entries) < _MAX_COLUMNS:
        return None
    outputs, described = [], []
    for entry in entries:
        output = _output(entry, tables)
        if output is None:
            return None
        outputs.append(output)
        described.append((entry.alias.text if entry.alias else output.name, output.declared_type))
    # If the query finds many rows in spite of the key, that form only takes longer.
    is_by_key = bool(tables) and is_found_by_key(statement.tree, schema)
    return ResultColumns(
        described,
        tuple(output.packing for output in outputs),
        schema.version if tables else None,
        _by_key(statement, outputs, schema) if is_by_key else None,
    )


def _select_list(query: tree.AstNode) -> list[tree.ResultColumn]:
    """Return the entries of a single SELECT without a `*`; [] for any other query."""
    if not isinstance(query, tree.Query) or query.select is None:
        return []
    entries = [each for each in query.select.columns if isinstance(each, tree.ResultColumn)]
    return entries if len(entries) == len(query.select.columns) else []


def _tables_read(query: tree.AstNode, schema: Schema) -> list[tuple[str, Table]] | None:
    """Return the tables of FROM with their folded aliases; None if it has anything but ordinary tables."""
    # A common table may hide a table of the same name.
    if not isinstance(query, tree.Query) or query.select is None or query.with_:
        return None
    found = []
    for source in query.select.from_.sources if query.select.from_ else ():
        if not isinstance(source.relation, tree.TableRef):
            return None
        name = source.relation.name
        table = schema.tables.get(name.folded)
        if table is None or table.kind != "table":
            return None
        found.append(((source.alias or name).folded, table))
    return found


def _output(entry: tree.ResultColumn, tables: Sequence[tuple[str, Table]]) -> _Output | None:
    """Return what an entry of the select list shows, or None if only the server can tell it."""
    match entry.value:
        case tree.Reference() as reference:
            return _resolve(reference, tables)
        case tree.Parentheses() | tree.Subquery():
            return None  # SQLite looks inside for a name and a type
        case tree.FunctionCall(function="count"):
            return _Output(entry.label, "", PLAIN)
        case tree.Literal(int() | float()):
            return _Output(entry.label, "", STORED)
    return _Output(entry.label, "", EXACT)


def _resolve(reference: tree.Reference, tables: Sequence[tuple[str, Table]]) -> _Output | None:
    """Return the column that a name means; None unless there is exactly one."""
    candidates = [
        (table, column)
        for alias, table in tables
        if reference.table is None or reference.table.folded == alias
        if (column := table.column(reference.name.text)) is not None
    ]
    match candidates, reference:
        case [(table, column)], tree.Reference(schema=None | tree.Name(folded="main")):
            # A column of any type can hold blobs, and SQLite takes some of them for JSON: x'00' for null.
            packing = EXACT if column.generated else STORED
            if column is table.rowid_column:
                packing = PLAIN
            return _Output(column.name, column.declared_type.lower(), packing, column.name)
        case [], tree.Reference(table=None, name=tree.Name(folded="true" | "false", quote="")):
            return _Output(reference.name.text, "", EXACT)
    return None


def _by_key(statement: Statement, outputs: Sequence[_Output], schema: Schema) -> ByKey | None:
    """Return the `ByKey` form of `SELECT columns FROM table WHERE condition [LIMIT n]`; None for other queries."""
    query = statement.tree
    if not isinstance(query, tree.Query) or (select := query.select) is None:
        return None
    if select.from_ is None or select.where is None:
        return None
    if _may_refer_to_select_list(query, select, select.where):
        return None  # the form has a single column, and no aliases
    values = [each.packing.format(quote_name(each.column)) for each in outputs if each.column]
    if len(values) < len(outputs) or len(values) >= MAX_ARGUMENTS:
        return None
    # Return the version even if no row matches: the names of the columns may be outdated then, too.
    version = f"{_VERSION_QUERY} UNION ALL "
    rows = f"SELECT json_array({','.join(values)}) "
    start = select.from_.start
    many = _many_keys(statement, rows, start) if _is_quick(query, schema) else None
    if query.limit is None:
        return ByKey(version + rows, start, "", many)
    # LIMIT must not count the version.
    return ByKey(f"{version}SELECT * FROM ({rows}", start, ")", many)


def _may_refer_to_select_list(
    query: tree.Query, select: tree.Select, where: tree.Expression
) -> bool:
    """Return whether another clause of a SELECT may depend on its result columns or their aliases."""
    if select.is_distinct or select.group or select.having or select.windows or query.order:
        return True
    aliases = {entry.alias.folded for entry in _select_list(query) if entry.alias}
    return bool(aliases) and any(
        reference.table is None and reference.name.folded in aliases
        for reference in where.walk(tree.Reference)
    )


def _is_quick(query: tree.Query, schema: Schema) -> bool:
    """Return whether a query by key surely looks at one row at most, and runs no function and no other query."""
    for node in query.walk(tree.AstNode):
        match node:
            case tree.FunctionCall() | tree.Like() | tree.Subquery() | tree.IndexHint():
                return False
            case tree.In(among=tree.TableRef()):
                return False
    # A LIMIT cannot depend on an outer query.
    if query.limit is not None and any(True for _ in query.limit.walk(tree.Parameter)):
        return False
    return is_found_by_key(query, schema, needs_constants=True)


def _many_keys(statement: Statement, select_list: str, start: int) -> ManyKeys | None:
    """Return the form for many runs of a query whose FROM begins at `start`; None if it has no values."""
    placeholders = statement.placeholders
    if not placeholders.count:
        return None
    # Like a parameter, and unlike a column, the result of a function has no affinity and no collation.
    edits = [
        Edit(each.start - start, each.stop - start, f"ifnull(_pyrqlite_{each.number},NULL)")
        for each in placeholders.all
    ]
    one = select_list + splice(statement.text[start:], edits)
    names = [f"_pyrqlite_{number}" for number in range(1, placeholders.count + 1)]
    return ManyKeys(
        f"WITH _pyrqlite_k({','.join(names)}) AS (VALUES ",
        f"({','.join('?' * len(names))})",
        f") {_VERSION_QUERY} UNION ALL SELECT ({one}) FROM _pyrqlite_k",
    )
