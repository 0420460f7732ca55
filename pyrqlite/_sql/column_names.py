"""Preserve the names of result columns across a rewrite.

SQLite names an unaliased result column after its SQL text, so an edit would change its name.
"""

from collections.abc import Iterable, Sequence

from pyrqlite._sql import tree
from pyrqlite._sql.identifiers import quote_name
from pyrqlite._sql.text_edits import Edit, starting_in
from pyrqlite._sql.tokenizer import significant


def unnamed_results(root: tree.AstNode) -> list[tree.ResultColumn]:
    """Return the unaliased result columns whose names the application can see.

    This excludes the columns of the SELECT in an INSERT ... SELECT.
    """
    stored: set[tree.AstNode] = set()
    if isinstance(root, tree.Insert) and root.query:
        for core in root.query.cores:
            stored.update(core.children())

    columns = root.walk(tree.ResultColumn)
    return [column for column in columns if not column.alias and column not in stored]


def alias_for_comment(root: tree.AstNode, tail: str) -> str:
    """Return the AS clause, if any, that keeps a column's name when a statement loses its `tail`.

    If a statement ends with a result column, the name includes the comments before any semicolon.

    >>> alias_for_comment(parse("SELECT 1 + 1").tree, " -- two\\n; -- done")
    ' AS "1 + 1 -- two"'
    """
    match root:
        case tree.CreateTableAs() | tree.CreateView():
            return alias_for_comment(root.query, tail)
        case tree.Query(cores=[tree.Select(columns=[*_, tree.ResultColumn() as last])]):
            is_table_column = False  # one would need a FROM clause after it
        case (
            tree.Insert(returning=tree.Returning([*_, tree.ResultColumn() as last]))
            | tree.Update(returning=tree.Returning([*_, tree.ResultColumn() as last]))
            | tree.Delete(returning=tree.Returning([*_, tree.ResultColumn() as last]))
        ):
            is_table_column = isinstance(tree.unwrap(last.value), tree.Reference)
        case _:
            return ""

    if is_table_column or last.alias or last.stop != root.stop:
        return ""

    semicolons = significant(tail)
    comments = tail[: semicolons[0].start] if semicolons else tail
    name = (last.label + comments).rstrip(" \t\n\v\f\r")
    return "" if name == last.label else f" AS {quote_name(name)}"


def keep_names(
    unnamed: Iterable[tree.ResultColumn], changed: Sequence[Edit | tree.AstNode]
) -> list[Edit]:
    """Return edits that alias each rewritten result column to its original name.

    >>> from pyrqlite._sql.statement import parse
    >>> from pyrqlite._sql.text_edits import splice
    >>> statement = parse("SELECT random()")
    >>> edits = [Edit(7, 15, "42")]
    >>> splice(statement.text, edits + keep_names(unnamed_results(statement.tree), edits))
    'SELECT 42 AS "random()"'
    """
    parts = sorted(changed, key=lambda part: part.start)
    return [
        Edit(result.stop, result.stop, f" AS {quote_name(result.label)}")
        for result in unnamed
        if starting_in(parts, result.start, result.stop)
    ]
