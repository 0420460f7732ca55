"""Grammar rules for queries: SELECT, VALUES, WITH, compound operators, FROM and LIMIT.

Add a new SELECT clause to `_core`, or to `query_after` if it applies to a whole compound query. The
arguments to a node constructor consume tokens as they are evaluated, so they must be written in the
same order as the SQL clauses.
"""

from __future__ import annotations

from pyrqlite._sql import tree
from pyrqlite._sql.grammar.expressions import QUERY_START, ExpressionRules
from pyrqlite._sql.grammar.token_reader import JOIN_WORDS


class QueryRules(ExpressionRules):
    """Parses queries."""

    def query(self) -> tree.Query:
        first = self.position
        return self.span(first, self.query_after(self.with_clause()))

    def query_after(self, with_: tree.With | None) -> tree.Query:
        """Parse the part of a query that follows the WITH clause. The caller sets the span."""
        cores, operators = [self._core()], []
        while operator := self.accept("UNION", "EXCEPT", "INTERSECT"):
            keeps_duplicates = operator == "UNION" and self.accept("ALL")
            operators.append("UNION ALL" if keeps_duplicates else operator)
            cores.append(self._core())
        if isinstance(cores[-1], tree.Values):  # VALUES cannot have ORDER BY or LIMIT
            return tree.Query(with_, cores, tuple(operators), [], None)
        return tree.Query(with_, cores, tuple(operators), self.order_by(), self.limit())

    def subquery(self) -> tree.Subquery:
        first = self.position
        return self.span(first, tree.Subquery(self.enclosed(self.query)))

    def with_clause(self) -> tree.With | None:
        first = self.position
        if not self.accept("WITH"):
            return None
        self.accept("RECURSIVE")  # optional in SQLite
        return self.span(first, tree.With(self.list_of(self._cte)))

    def _cte(self) -> tree.CTE:
        first = self.position
        name = self.name()
        columns = self.optional_name_list()
        self.expect("AS")
        is_materialized = None
        if self.phrase("NOT", "MATERIALIZED"):
            is_materialized = False
        elif self.accept("MATERIALIZED"):
            is_materialized = True
        return self.span(first, tree.CTE(name, columns, is_materialized, self.subquery()))

    def limit(self) -> tree.Limit | None:
        first = self.position
        if not self.accept("LIMIT"):
            return None
        operands = [self.expression()]
        if separator := self.accept(",", "OFFSET"):
            operands.append(self.expression())
        return self.span(first, tree.Limit(operands, separator == ","))

    def _core(self) -> tree.Select | tree.Values:
        first = self.position
        if self.expect("SELECT", "VALUES") == "VALUES":
            return self.span(first, tree.Values(self.list_of(self._row)))
        select = tree.Select(
            is_distinct=self.accept("DISTINCT", "ALL") == "DISTINCT",
            columns=self.list_of(self.result_column),
            from_=self.from_clause(),
            where=self.clause("WHERE"),
            group=self.list_of(self.expression) if self.phrase("GROUP", "BY") else [],
            having=self.clause("HAVING"),
            windows=self.list_of(self._named_window) if self.accept("WINDOW") else [],
        )
        return self.span(first, select)

    def _row(self) -> tree.Parentheses:
        first = self.position
        items = self.enclosed(lambda: self.list_of(self.expression))
        return self.span(first, tree.Parentheses(items))

    def _named_window(self) -> tree.NamedWindow:
        first = self.position
        name = self.name()
        self.expect("AS")
        return self.span(first, tree.NamedWindow(name, self.window()))

    def result_column(self) -> tree.ResultColumn | tree.Star:
        first = self.position
        if self.accept("*"):
            return self.span(first, tree.Star(None))
        if (self.peek(1), self.peek(2)) == (".", "*"):
            table = self.name()
            self.phrase(".", "*")
            return self.span(first, tree.Star(table))
        value = self.expression()
        stop = self.tokens[self.position].start if self.peek() else len(self.text)
        label = self.text[value.start : stop].rstrip(" \t\n\v\f\r")
        return self.span(first, tree.ResultColumn(value, self._alias(), label))

    def _alias(self) -> tree.Name | None:
        return self.name() if self.accept("AS") or self.is_plain_name() else None

    # FROM

    def from_clause(self) -> tree.From | None:
        first = self.position
        return self.span(first, tree.From(self._sources())) if self.accept("FROM") else None

    def _sources(self) -> list[tree.Source]:
        sources = [self._source(())]
        while join := self._join_operator():
            sources.append(self._source(join))
        return sources

    def _join_operator(self) -> tuple[str, ...]:
        if word := self.accept(",", "JOIN"):
            return (word,)
        words = []
        while word := self.accept(*JOIN_WORDS):
            words.append(word)
        return (*words, self.expect("JOIN")) if words else ()

    def _source(self, join: tuple[str, ...]) -> tree.Source:
        first = self.position
        source = tree.Source(
            join,
            self._relation(),
            alias=self._alias(),
            hint=self.index_hint(),
            on=self.clause("ON"),
            using=self.name_list() if self.accept("USING") else None,
        )
        return self.span(first, source)

    def _relation(self) -> tree.TableRef | tree.Subquery | tree.From:
        first = self.position
        if self.peek() != "(":
            return self.table()
        if self.peek(1) in QUERY_START:
            return self.subquery()
        return self.span(first, tree.From(self.enclosed(self._sources)))

    def index_hint(self) -> tree.IndexHint | None:
        first = self.position
        if self.phrase("INDEXED", "BY"):
            return self.span(first, tree.IndexHint(self.name()))
        return self.span(first, tree.IndexHint(None)) if self.phrase("NOT", "INDEXED") else None
