"""Django's compilers, with plain SQL for the functions that the server lacks."""

from __future__ import annotations

from typing import Any

from django.db.models import Aggregate, Case, Func, When, Window
from django.db.models.functions import Random
from django.db.models.lookups import Regex
from django.db.models.sql import compiler
from django.db.utils import NotSupportedError

from django_rqlite.functions import (
    AGGREGATES,
    TEMPLATES,
    is_available,
    missing_function,
    template_of,
)


class SQLCompiler(compiler.SQLCompiler):
    """Compiles queries and their expressions."""

    def compile(self, node: Any) -> Any:
        """Return the SQL of an expression, and its parameters."""
        if isinstance(node, Func):
            name = _name(node)
            if name in TEMPLATES:
                template = template_of(name, self.connection.server.functions)
                if name in AGGREGATES:
                    node = _without_filter(node)
                implementation = getattr(node, "as_sqlite", node.as_sql)
                return implementation(self, self.connection, template=template)
        elif isinstance(node, Regex) and not is_available(
            "REGEXP", self.connection.server.functions
        ):
            raise missing_function("REGEXP", "regexp()")
        elif isinstance(node, Window) and _name(node.source_expression) in AGGREGATES:
            raise NotSupportedError(
                f"{_name(node.source_expression)} is not a function of SQLite, and the SQL that replaces it "
                "cannot have a window: use it in a Subquery"
            )
        return super().compile(node)


class SQLInsertCompiler(compiler.SQLInsertCompiler, SQLCompiler):
    """Compiles INSERT."""


class SQLDeleteCompiler(compiler.SQLDeleteCompiler, SQLCompiler):
    """Compiles DELETE."""


class SQLUpdateCompiler(compiler.SQLUpdateCompiler, SQLCompiler):
    """Compiles UPDATE."""


class SQLAggregateCompiler(compiler.SQLAggregateCompiler, SQLCompiler):
    """Compiles aggregates over a subquery."""


def _name(node: Any) -> str:
    """Return the name of a function in upper case; an empty text if it has a template of its own."""
    if not isinstance(node, Func):
        return ""
    if isinstance(node, Random):
        return "RAND"
    usual = Aggregate.template if isinstance(node, Aggregate) else Func.template
    if "template" in node.extra or node.template != usual:
        return ""
    return str(node.extra.get("function", node.function) or "").upper()


def _without_filter(node: Any) -> Any:
    """Return the aggregate without its filter; the values that the filter leaves out are NULL instead."""
    if node.filter is None:
        return node
    copy = node.copy()
    condition, copy.filter = copy.filter, None
    first, *others = copy.get_source_expressions()
    condition = getattr(condition, "condition", condition)
    copy.set_source_expressions([Case(When(condition, then=first)), *others])
    return copy
