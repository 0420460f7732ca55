"""Keep a client object from changing what the rest of a statement means.

Such a statement runs in the client's SQLite, which has another version and build than a node's.
"""

import re
from collections.abc import Iterator, Sequence, Set
from dataclasses import replace

from pyrqlite._plan.fallback import NeedsServer
from pyrqlite._plan.stable_column_names import rewrite
from pyrqlite._sql import tree
from pyrqlite._sql.column_names import keep_names, unnamed_results
from pyrqlite._sql.parameters import ParameterSets
from pyrqlite._sql.pattern_operands import PATTERN_FUNCTIONS, casts_to_text
from pyrqlite._sql.schema import SchemaObject
from pyrqlite._sql.statement import Statement
from pyrqlite._sql.text_edits import splice
from pyrqlite._sql.volatile_functions import DATE_FUNCTIONS, modifiers_of
from pyrqlite.types import Value

_NEW_MODIFIER = re.compile(r"end of |weekday\s+-", re.IGNORECASE)
_NEW_FORMAT = re.compile(r"(?:[^%]++|%[-+ #!,.*\dl]*+[^jJ])*+%[-+ #!,.*\dl]*+[jJ]")


def with_text_patterns(statement: Statement, python_functions: Set[str]) -> Statement:
    """Return a query or write whose LIKE and GLOB match blobs, unless Python defines them."""
    root = statement.tree
    if not isinstance(root, tree.Query | tree.Write | tree.CreateTableAs):
        return statement  # the text of a definition is stored
    if any(hint.index for hint in root.walk(tree.IndexHint)):
        return statement  # a cast could make that index unusable
    return rewrite(statement, casts_to_text(root, PATTERN_FUNCTIONS - python_functions))


def with_text_patterns_in(entry: SchemaObject, python_functions: Set[str]) -> SchemaObject:
    """Like `with_text_patterns`, for the copy of a view. Other objects are left as they are."""
    if entry.kind != "view" or entry.sql is None:
        return entry

    root = entry.parse()
    edits = casts_to_text(root, PATTERN_FUNCTIONS - python_functions)
    edits += keep_names(unnamed_results(root), edits)
    return replace(entry, sql=splice(entry.sql, edits))


def refuse_new_arguments(
    root: tree.AstNode, parameter_sets: ParameterSets, python_functions: Set[str]
) -> None:
    """Raise NeedsServer for a date modifier or a format that the SQLite of rqlited 10.2.7 lacks."""
    for call in root.walk(tree.FunctionCall):
        if call.function in python_functions:
            continue
        if call.function in DATE_FUNCTIONS:
            arguments = modifiers_of(call)
            pattern = _NEW_MODIFIER
        elif call.function in ("format", "printf"):
            arguments = call.arguments[:1]
            pattern = _NEW_FORMAT
        else:
            continue

        for value in _given_values(arguments, parameter_sets):
            if isinstance(value, str) and pattern.match(value):
                raise NeedsServer(f"a node may not know an argument of {call.function}()")


def _given_values(
    expressions: Sequence[tree.Expression], parameter_sets: ParameterSets
) -> Iterator[Value]:
    """Yield the literals and parameters that an expression may return, or start its result with."""
    waiting = list(expressions)
    while waiting:
        match tree.unwrap(waiting.pop()):
            case tree.Literal(value):
                yield value
            case tree.Parameter(number):
                yield from (values[number - 1] for values in parameter_sets)
            case tree.Binary(left, "||"):
                waiting.append(left)
            case tree.FunctionCall("coalesce" | "ifnull" | "iif", arguments=arguments):
                waiting += arguments
            case tree.Case(_, branches, otherwise):
                waiting += [branch.result for branch in branches]
                if otherwise is not None:
                    waiting.append(otherwise)
