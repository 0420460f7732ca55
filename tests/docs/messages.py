"""Find the texts of errors and warnings in source code."""

from __future__ import annotations

import ast
import re
from collections.abc import Iterator
from itertools import product

UNKNOWN = "…"
_ERROR = re.compile(r"\w*(Error|Warning)")

Variables = dict[str, list[ast.expr]]


def messages(source: str) -> Iterator[tuple[str, str]]:
    """Yield the class and the text of each error that a module makes. UNKNOWN replaces what only a run can tell.

    The class is empty if the module gives a new text to an error that exists.
    """
    module = ast.parse(source)
    for kind, text in _visit(module, _variables(module.body)):
        if re.search(r"\w", text):  # else it only passes on the text of another error
            yield kind, re.sub(rf"{UNKNOWN}(\.?{UNKNOWN})+", UNKNOWN, text)


def _visit(node: ast.AST, variables: Variables) -> Iterator[tuple[str, str]]:
    if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef):
        variables = variables | _variables(list(ast.walk(node)))
    if found := _error(node):
        kind, message = found
        yield from ((kind, text) for text in _texts(message, variables))
    for child in ast.iter_child_nodes(node):
        yield from _visit(child, variables)


def _error(node: ast.AST) -> tuple[str, ast.expr] | None:
    """Return the class and the message, if the node makes an error or a warning."""
    match node:
        case ast.Raise(ast.Call(called, [message, *_])) if _name(called).lstrip("_")[:1].isupper():
            return _name(called), message
        case ast.Call(called, [message, *_]) if _ERROR.fullmatch(_name(called)):
            return _name(called), message
        case ast.Call(called, [message, category, *_]) if _name(called) == "warn":
            return _name(category), message
        case ast.Call(ast.Name("Cause"), [_, message]):
            return "DeterminismWarning", message
        case ast.Call(ast.Attribute(attr="add_note"), [message]):
            return "", message
        case ast.Assign([ast.Attribute(attr="args")], ast.Tuple([message])):
            return "", message
    return None


def _name(node: ast.expr) -> str:
    return str(getattr(node, "id", None) or getattr(node, "attr", ""))


def _variables(nodes: list[ast.AST] | list[ast.stmt]) -> Variables:
    found: Variables = {}
    for node in nodes:
        match node:
            case ast.Assign([ast.Name(name)], value):
                found.setdefault(name, []).append(value)
    return found


def _texts(node: ast.expr, variables: Variables) -> list[str]:
    """Return each text that an expression can have."""

    def either(nodes: list[ast.expr], known: Variables = variables) -> list[str]:
        return [text for each in nodes for text in _texts(each, known)]

    def joined(nodes: list[ast.expr]) -> list[str]:
        return ["".join(parts) for parts in product(*(either([each]) for each in nodes))]

    match node:
        case ast.Constant(str(text)):
            return [text]
        case ast.JoinedStr(parts):
            return joined(parts)
        case ast.BinOp(left, ast.Add(), right):
            return joined([left, right])
        case ast.IfExp(_, one, other):
            return either([one, other])
        case ast.Dict(_, values) if values:
            return either(values)
        case ast.FormattedValue(value, -1) | ast.Subscript(value):
            return either([value])
        case ast.Call(ast.Attribute(value, "get" | "format")):
            return [re.sub(r"\{\w*\}", UNKNOWN, text) for text in either([value])]
        case ast.Name(name) if name in variables:
            others = {key: values for key, values in variables.items() if key != name}
            return either(variables[name], others)
    return [UNKNOWN]
