"""Grammar rules for queries: SELECT, VALUES, WITH, compound operators, FROM and LIMIT.

Add a new SELECT clause to `_core`, or to `query_after` if it applies to a whole compound query. The
arguments to a node constructor consume tokens as they are evaluated, so they must be written in the
same order as the SQL clauses.
"""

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
        cores = [self._core()]
        operators = []
        while operator := self.accept("UNION", "EXCEPT", "INTERSECT"):
            if operator == "UNION" and self.accept("ALL"):
                operator = "UNION ALL"
            operators.append(operator)
            cores.append(self._core())

        if isinstance(cores[-1], tree.Values):  # VALUES cannot have ORDER BY or LIMIT
            return tree.Query(with_, cores, tuple(operators), [], None)

        order = self.order_by()
        limit = self.limit()
        return tree.Query(with_, cores, tuple(operators), order, limit)

    def subquery(self) -> tree.Subquery:
        first = self.position
        query = self.enclosed(self.query)
        return self.span(first, tree.Subquery(query))

    def with_clause(self) -> tree.With | None:
        first = self.position
        if not self.accept("WITH"):
            return None

        self.accept("RECURSIVE")  # optional in SQLite
        tables = self.list_of(self._cte)
        return self.span(first, tree.With(tables))

    def _cte(self) -> tree.CTE:
        first = self.position
        name = self.name()
        columns = self.optional_name_list()
        self.expect("AS")
        if not self.phrase("NOT", "MATERIALIZED"):
            self.accept("MATERIALIZED")

        subquery = self.subquery()
        return self.span(first, tree.CTE(name, columns, subquery))

    def limit(self) -> tree.Limit | None:
        first = self.position
        if not self.accept("LIMIT"):
            return None

        operands = [self.expression()]
        separator = self.accept(",", "OFFSET")
        if separator:
            operands.append(self.expression())
        return self.span(first, tree.Limit(operands, has_comma=separator == ","))

    def _core(self) -> tree.Select | tree.Values:
        first = self.position
        if self.expect("SELECT", "VALUES") == "VALUES":
            rows = self.list_of(self._row)
            return self.span(first, tree.Values(rows))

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
        window = self.window()
        return self.span(first, tree.NamedWindow(name, window))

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
        alias = self._alias()
        return self.span(first, tree.ResultColumn(value, alias, label))

    def _alias(self) -> tree.Name | None:
        if self.accept("AS") or self.is_plain_name():
            return self.name()
        return None

    # FROM

    def from_clause(self) -> tree.From | None:
        first = self.position
        if not self.accept("FROM"):
            return None
        sources = self._sources()
        return self.span(first, tree.From(sources))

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
        if not words:
            return ()

        words.append(self.expect("JOIN"))
        return tuple(words)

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

        sources = self.enclosed(self._sources)
        return self.span(first, tree.From(sources))

    def index_hint(self) -> tree.IndexHint | None:
        first = self.position
        if self.phrase("INDEXED", "BY"):
            return self.span(first, tree.IndexHint(self.name()))
        if self.phrase("NOT", "INDEXED"):
            return self.span(first, tree.IndexHint(None))
        return None
