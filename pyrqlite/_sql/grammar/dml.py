"""Grammar rules for INSERT, UPDATE and DELETE, including upserts and RETURNING.

These rules also parse trigger bodies. The arguments to a node constructor consume tokens as they
are evaluated, so they must be written in the same order as the SQL clauses.
"""

from pyrqlite._sql import tree
from pyrqlite._sql.grammar.queries import QueryRules

RESOLUTIONS = ("ROLLBACK", "ABORT", "FAIL", "IGNORE", "REPLACE")


class WriteRules(QueryRules):
    """Parses INSERT, UPDATE and DELETE statements."""

    def query_or_write(self) -> tree.Query | tree.Write:
        """Parse a query or a DML statement, with an optional WITH clause."""
        first = self.position
        with_ = self.with_clause()

        match self.accept("INSERT", "REPLACE", "UPDATE", "DELETE"):
            case "INSERT":
                return self.span(first, self._insert(with_, self._resolution()))
            case "REPLACE":
                return self.span(first, self._insert(with_, "REPLACE"))
            case "UPDATE":
                return self.span(first, self._update(with_))
            case "DELETE":
                return self.span(first, self._delete(with_))
        return self.span(first, self.query_after(with_))

    def _insert(self, with_: tree.With | None, resolution: str) -> tree.Insert:
        self.expect("INTO")
        return tree.Insert(
            with_,
            resolution,
            self._target(),
            columns=self.optional_name_list(),
            source=self._default_values() or self.query(),
            upserts=list(iter(self._upsert, None)),
            returning=self._returning(),
        )

    def _update(self, with_: tree.With | None) -> tree.Update:
        return tree.Update(
            with_,
            self._resolution(),
            self._target(),
            assignments=self._set_clause(),
            from_=self.from_clause(),
            where=self.clause("WHERE"),
            returning=self._returning(),
            order=self.order_by(),
            limit=self.limit(),
        )

    def _delete(self, with_: tree.With | None) -> tree.Delete:
        self.expect("FROM")
        return tree.Delete(
            with_,
            self._target(),
            where=self.clause("WHERE"),
            returning=self._returning(),
            order=self.order_by(),
            limit=self.limit(),
        )

    def _resolution(self) -> str:
        if self.accept("OR"):
            return self.expect(*RESOLUTIONS)
        return ""

    def _target(self) -> tree.Target:
        first = self.position
        name = self.object_name()
        alias = self.name() if self.accept("AS") else None
        hint = self.index_hint()
        return self.span(first, tree.Target(name, alias, hint))

    def _default_values(self) -> tree.DefaultValues | None:
        first = self.position
        if not self.phrase("DEFAULT", "VALUES"):
            return None
        return self.span(first, tree.DefaultValues())

    def _upsert(self) -> tree.Upsert | None:
        first = self.position
        if not self.phrase("ON", "CONFLICT"):
            return None

        index = self.enclosed(self.ordering_terms) if self.peek() == "(" else []
        index_where = self.clause("WHERE")

        self.expect("DO")
        if self.expect("NOTHING", "UPDATE") == "NOTHING":
            return self.span(first, tree.Upsert(index, index_where, [], None))

        assignments = self._set_clause()
        where = self.clause("WHERE")
        return self.span(first, tree.Upsert(index, index_where, assignments, where))

    def _set_clause(self) -> list[tree.Assignment]:
        self.expect("SET")
        return self.list_of(self._assignment)

    def _assignment(self) -> tree.Assignment:
        first = self.position
        if self.peek() == "(":
            columns = self.name_list().names
        else:
            columns = [self.name()]

        self.expect("=", "==")
        value = self.expression()
        return self.span(first, tree.Assignment(columns, value))

    def _returning(self) -> tree.Returning | None:
        first = self.position
        if not self.accept("RETURNING"):
            return None
        columns = self.list_of(self.result_column)
        return self.span(first, tree.Returning(columns))
