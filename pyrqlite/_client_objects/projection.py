"""Split a query so that the server evaluates everything except client functions in the select list.

>>> from pyrqlite._sql.statement import parse
>>> query = parse("SELECT ceil(count(*) / 20.0) FROM t")
>>> projection = Projection(query, frozenset({"ceil"}), Functions())
>>> projection.for_server.text
'SELECT count(*) / 20.0 AS _pyrqlite_input0 FROM t'
>>> projection.select_list
'ceil(c0)'

The subexpressions that the server computes are called *inputs*. They lose their affinity, collation
and JSON subtype in transit, so a query is not split if that could change its result.
"""

from collections.abc import Iterator, Sequence

from pyrqlite._client_objects.python_functions import Functions
from pyrqlite._plan.determinism.row_order.functional_dependencies import is_aggregate
from pyrqlite._plan.replaced_builtins import operations_in
from pyrqlite._plan.sandboxing.supported_sql import compared
from pyrqlite._sql import tree
from pyrqlite._sql.functions import SANDBOX_FUNCTIONS
from pyrqlite._sql.schema import INTERNAL_PREFIX
from pyrqlite._sql.statement import Statement
from pyrqlite._sql.text_edits import Edit, splice, splice_span

_INPUT = f"{INTERNAL_PREFIX}input"
# An expression that contains none of these nodes is a constant.
_VARIABLE_NODES = (tree.Reference, tree.FunctionCall, tree.Query, tree.TableRef)


class CannotPushDown(Exception):
    """Pushdown is unsafe or too costly, so the original query must run in the client."""


class Projection:
    """A query split into a server query and a client-side select list.

    `query` must use numbered placeholders. `names` lists the client-only functions and collations.
    The constructor raises CannotPushDown if the query cannot be split safely.
    """

    def __init__(self, query: Statement, names: frozenset[str], functions: Functions) -> None:
        root = query.tree
        if not isinstance(root, tree.Query) or root.select is None or root.select.is_distinct:
            raise CannotPushDown

        self._names = names
        self._functions = functions
        # Maps each client-computed result column to the indexes of its inputs.
        self._inputs: dict[tree.ResultColumn, range] = {}

        edits = []
        results = []
        count = 0
        for column in root.select.columns:
            if isinstance(column, tree.Star) or names.isdisjoint(operations_in(column)):
                continue
            inputs = dict(enumerate(self._inputs_of(column.value), count))

            # An explicit collation propagates through function calls, and would be lost in transit.
            # A function without inputs may count its calls: SQLite calls it before sorting the
            # rows, whereas the client would call it afterwards.
            if column.has(tree.Collate) or (root.order and not inputs):
                raise CannotPushDown

            if inputs:
                sent = [f"{query.text_of(node)} AS {_INPUT}{n}" for n, node in inputs.items()]
            else:
                sent = [f"NULL AS {_INPUT}{count}"]
            edits.append(Edit(column.start, column.stop, ", ".join(sent)))
            results.append(_on_inputs(query, column, inputs))
            self._inputs[column] = range(count, count + len(sent))
            count += len(sent)

        if not results or self._uses_alias(root, root.select):
            raise CannotPushDown

        edits += self._renumbered(root, root.select)
        self.for_server = query.variant(splice(query.text, edits))
        self.input_names = [f"{_INPUT}{n}" for n in range(count)]
        # The client-side expressions, which refer to the inputs as c0, c1, ...
        self.select_list = ", ".join(results)

    def merge[T](self, row: Sequence[T], places: Sequence[int], results: Sequence[T]) -> list[T]:
        """Return a server row with its input columns replaced by the values computed from them.

        `places` holds the index of each input in `row`, and `results` holds the computed values.
        """
        merged = list(row)
        for numbers, result in zip(reversed(self._inputs.values()), reversed(results), strict=True):
            first = places[numbers[0]]
            last = places[numbers[-1]]
            merged[first : last + 1] = [result]
        return merged

    def _inputs_of(self, value: tree.Expression) -> Iterator[tree.AstNode]:
        """Yield the largest non-constant subexpressions that the server can evaluate."""
        waiting: list[tuple[tree.AstNode, bool]] = [(value, True)]
        while waiting:
            node, may_be_bare = waiting.pop()
            if isinstance(node, tree.Expression) and self._names.isdisjoint(operations_in(node)):
                if any(map(node.has, _VARIABLE_NODES)):
                    if not may_be_bare:
                        raise CannotPushDown
                    yield node
                continue

            if isinstance(node, tree.Query | tree.TableRef) or not self._is_scalar(node):
                raise CannotPushDown

            function = node.function if isinstance(node, tree.FunctionCall) else ""
            if compared(node) or function.startswith("json"):
                may_be_bare = False
            elif function in self._names - SANDBOX_FUNCTIONS:
                may_be_bare = True
            waiting += ((child, may_be_bare) for child in reversed(node.children()))

    def _is_scalar(self, node: tree.AstNode) -> bool:
        if not isinstance(node, tree.FunctionCall):
            return True
        if node.over or node.filter or node.order or is_aggregate(node):
            return False

        function = self._functions.find(node.function, len(node.arguments))
        if function is not None:
            return function.kind == "scalar"
        return node.function in SANDBOX_FUNCTIONS or node.function in self._names

    def _uses_alias(self, root: tree.Query, select: tree.Select) -> bool:
        """Return whether an alias of a client-computed column may be used after the select list."""
        aliases = {column.alias.folded for column in self._inputs if column.alias}
        return any(
            reference.table is None and reference.name.folded in aliases
            for reference in root.walk(tree.Reference)
            if reference.start >= select.columns[-1].stop
        )

    def _renumbered(self, root: tree.Query, select: tree.Select) -> Iterator[Edit]:
        """Yield edits that renumber positional column references in GROUP BY and ORDER BY."""
        moved = {}
        place = 1
        for number, column in enumerate(select.columns, 1):
            if isinstance(column, tree.Star):
                break
            if column in self._inputs:
                place += len(self._inputs[column])
            else:
                moved[number] = place
                place += 1

        order = [ordering.value for ordering in root.order]
        for term in (*select.group, *order):
            if isinstance(term, tree.Literal) and type(term.value) is int and term.value in moved:
                yield Edit(term.start, term.stop, str(moved[term.value]))
            elif not (term.has(tree.Reference) or term.has(tree.FunctionCall)):
                raise CannotPushDown


def _on_inputs(query: Statement, column: tree.ResultColumn, inputs: dict[int, tree.AstNode]) -> str:
    """Return a result column's SQL with its inputs replaced by c0, c1, ..."""
    edits = (Edit(node.start, node.stop, f"c{n}") for n, node in inputs.items())
    return splice_span(query.text, column.value.start, column.value.stop, edits)
