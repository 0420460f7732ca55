"""Grammar rules for expressions, function calls, windows and ORDER BY, using precedence climbing.

Operator precedence must match SQLite's exactly. The planner assumes that every matching row
satisfies each operand of a top-level AND, so a wrongly nested tree would produce a wrong read set.
"""

from abc import ABC, abstractmethod

from pyrqlite._sql import tree
from pyrqlite._sql.grammar.token_reader import TokenReader
from pyrqlite._sql.tokenizer import TokenKind, unquote

QUERY_START = ("SELECT", "VALUES", "WITH")

# Infix and postfix operators, lowest precedence first. NOT here starts NOT IN, NOT LIKE and so on.
_LEVELS = (
    "OR",
    "AND",
    "= == <> != IS IN LIKE GLOB MATCH REGEXP BETWEEN ISNULL NOTNULL NOT",
    "< <= > >=",
    "& | << >>",
    "+ -",
    "* / %",
    "|| -> ->>",
    "COLLATE",
)
_PRECEDENCE = {word: level for level, text in enumerate(_LEVELS, 1) for word in text.split()}
_SYNONYMS = {"==": "=", "!=": "<>"}
_PATTERN_OPERATORS = ("LIKE", "GLOB", "MATCH", "REGEXP")
_FRAMES = ("ROWS", "RANGE", "GROUPS")


class ExpressionRules(TokenReader, ABC):
    """Parses expressions."""

    @abstractmethod
    def subquery(self) -> tree.Subquery:
        """Parse a parenthesized query."""

    def expression(self, above: int = 0) -> tree.Expression:
        """Parse an expression, stopping at the first operator with precedence `above` or lower."""
        first = self.position
        left = self.span(first, self.operand())

        while True:
            level = _PRECEDENCE.get(self.peek(), 0)
            if level <= above:
                return left
            left = self.span(first, self._operation(left, level))

    def clause(self, keyword: str) -> tree.Expression | None:
        """Parse `keyword` followed by an expression. Return None if the keyword is not next."""
        return self.expression() if self.accept(keyword) else None

    def _operation(self, left: tree.Expression, level: int) -> tree.Expression:
        is_negated = bool(self.accept("NOT"))
        if is_negated:
            operator = self.expect("NULL", "IN", "BETWEEN", *_PATTERN_OPERATORS)
        else:
            operator = self.advance().text.upper()

        match operator:
            case "ISNULL":
                return tree.Unary("ISNULL", left)
            case "NOTNULL" | "NULL":
                return tree.Unary("NOTNULL", left)
            case "COLLATE":
                return tree.Collate(left, self.name())
            case "IN":
                if self.peek() == "(":
                    return tree.In(left, is_negated, self._list_or_subquery())
                return tree.In(left, is_negated, self.table())
            case "BETWEEN":
                low = self.expression(_PRECEDENCE["AND"])
                self.expect("AND")
                high = self.expression(level)
                return tree.Between(left, is_negated, low, high)
            case "IS":
                if self.accept("NOT"):
                    operator += " NOT"
                if self.phrase("DISTINCT", "FROM"):
                    operator += " DISTINCT FROM"

        right = self.expression(level)
        if operator in _PATTERN_OPERATORS:
            escape = self.expression(level) if self.accept("ESCAPE") else None
            return tree.Like(left, is_negated, operator, right, escape)
        return tree.Binary(left, _SYNONYMS.get(operator, operator), right)

    def operand(self) -> tree.Expression:
        """Parse the first operand of an expression. The caller sets the span."""
        value = self._value()
        if value is not None:
            self.position += 1
            return value

        if self.peek() == "(":
            return self._list_or_subquery()

        word = self.accept(
            "NOT", "-", "+", "~", "EXISTS", "CASE", "CAST", "RAISE", *tree.CLOCK_KEYWORDS
        )
        if word:
            return self._operand_after(word)

        if self.peek(1) == "(":
            return self._call()
        return self._reference()

    def _value(self) -> tree.Literal | tree.Parameter | None:
        """Build a literal or parameter node from the next token, without consuming the token.

        Return None for any other kind of token.
        """
        kind, text, start = self.tokens[self.position]
        match kind:
            case TokenKind.PARAMETER:
                return tree.Parameter(self.numbers[start])
            case TokenKind.WORD if self.peek() == "NULL":
                return tree.Literal(None)
            case TokenKind.NUMBER:
                return tree.Literal(_number(text))
            case TokenKind.STRING if self.peek(1) != ".":
                return tree.Literal(unquote(text))
            case TokenKind.BLOB:
                return tree.Literal(bytes.fromhex(text[2:-1]))
        return None

    def _operand_after(self, word: str) -> tree.Expression:
        match word:
            case "NOT":
                return tree.Unary(word, self.expression(_PRECEDENCE["AND"]))
            case "-" | "+" | "~":
                return tree.Unary(word, self.expression(_PRECEDENCE["COLLATE"]))
            case "EXISTS":
                return tree.Exists(self.subquery())
            case "CASE":
                return self._case()
            case "CAST":
                return self.enclosed(self._cast)
            case "RAISE":
                return self.enclosed(self._raise)
        return tree.FunctionCall(word.lower())

    def _reference(self) -> tree.Reference:
        names = [self.name()]
        while len(names) < 3 and self.accept("."):
            names.append(self.name())

        name = names.pop()
        table = names.pop() if names else None
        schema = names.pop() if names else None
        return tree.Reference(schema, table, name)

    def _list_or_subquery(self) -> tree.Parentheses | tree.Subquery:
        if self.peek(1) in QUERY_START:
            return self.subquery()
        return self.parentheses()

    def parentheses(self) -> tree.Parentheses:
        first = self.position
        self.expect("(")
        items = [] if self.peek() == ")" else self.list_of(self.expression)
        self.expect(")")
        return self.span(first, tree.Parentheses(items))

    def table(self) -> tree.TableRef:
        first = self.position
        name = self.object_name()
        arguments = self.parentheses() if self.peek() == "(" else None
        return self.span(first, tree.TableRef(name, arguments))

    def _case(self) -> tree.Case:
        operand = None if self.peek() == "WHEN" else self.expression()

        branches = [self._when()]
        while self.peek() == "WHEN":
            branches.append(self._when())

        otherwise = self.clause("ELSE")
        self.expect("END")
        return tree.Case(operand, branches, otherwise)

    def _when(self) -> tree.When:
        first = self.position
        self.expect("WHEN")
        condition = self.expression()
        self.expect("THEN")
        result = self.expression()
        return self.span(first, tree.When(condition, result))

    def _cast(self) -> tree.Cast:
        operand = self.expression()
        self.expect("AS")
        return tree.Cast(operand, self.type_name())

    def type_name(self) -> tree.TypeName | None:
        first = self.position
        words = []
        while self.is_plain_name():
            if (self.peek(), self.peek(1), self.peek(2)) == ("GENERATED", "ALWAYS", "AS"):
                break
            words.append(self.advance().name)
        if not words:
            return None

        if self.peek() == "(":
            self.parentheses()  # SQLite ignores the size
        return self.span(first, tree.TypeName(" ".join(words)))

    def _raise(self) -> tree.Raise:
        resolution = self.expect("IGNORE", "ROLLBACK", "ABORT", "FAIL")
        message = self.clause(",")
        return tree.Raise(resolution, message)

    # Calls and windows

    def _call(self) -> tree.FunctionCall:
        function = self.name().folded

        self.expect("(")
        is_distinct = self.accept("DISTINCT", "ALL") == "DISTINCT"
        arguments = []
        has_star = self.accept("*")
        if not has_star and self.peek() not in (")", "ORDER"):
            arguments = self.list_of(self.expression)
        order = self.order_by()
        self.expect(")")

        condition = self._filter()
        over = self._over()
        return tree.FunctionCall(function, is_distinct, arguments, order, condition, over)

    def _filter(self) -> tree.Expression | None:
        if not self.phrase("FILTER", "(", "WHERE"):
            return None
        condition = self.expression()
        self.expect(")")
        return condition

    def _over(self) -> tree.Window | tree.Name | None:
        # OVER is a column alias unless a window name or definition follows.
        window_follows = self.peek(1) == "(" or self.is_name(1)
        if not window_follows or not self.accept("OVER"):
            return None

        if self.peek() == "(":
            return self.window()
        return self.name()

    def window(self) -> tree.Window:
        first = self.position
        self.expect("(")

        base = None
        if self.peek() not in ("PARTITION", "ORDER", ")", *_FRAMES):
            base = self.name()

        partition = []
        if self.phrase("PARTITION", "BY"):
            partition = self.list_of(self.expression)

        order = self.order_by()
        units = self.accept(*_FRAMES)
        bounds = self._frame() if units else []
        self.expect(")")
        return self.span(first, tree.Window(base, partition, order, units, bounds))

    def _frame(self) -> list[tree.Expression]:
        has_two_bounds = bool(self.accept("BETWEEN"))
        bounds = self._bound()
        if has_two_bounds:
            self.expect("AND")
            bounds += self._bound()

        if self.accept("EXCLUDE"):
            if not self.phrase("NO", "OTHERS") and not self.phrase("CURRENT", "ROW"):
                self.expect("GROUP", "TIES")
        return bounds

    def _bound(self) -> list[tree.Expression]:
        if self.phrase("CURRENT", "ROW"):
            return []

        distance = []
        if not self.accept("UNBOUNDED"):
            distance.append(self.expression())
        self.expect("PRECEDING", "FOLLOWING")
        return distance

    def order_by(self) -> list[tree.OrderingTerm]:
        return self.ordering_terms() if self.phrase("ORDER", "BY") else []

    def ordering_terms(self) -> list[tree.OrderingTerm]:
        return self.list_of(self._ordering_term)

    def _ordering_term(self) -> tree.OrderingTerm:
        first = self.position
        value = self.expression()
        direction = self.accept("ASC", "DESC")
        nulls = self.expect("FIRST", "LAST") if self.accept("NULLS") else ""
        return self.span(first, tree.OrderingTerm(value, direction, nulls))


def _number(text: str) -> int | float:
    """Parse a numeric literal. Hex is signed 64-bit, and a decimal that overflows becomes REAL."""
    if text.isdecimal() and len(text) < 19:
        return int(text)

    text = text.replace("_", "")
    if text[:2] in ("0x", "0X"):
        value = int(text, 16)
        return value - 2**64 if value >= 2**63 else value

    # Check the length first: int() rejects strings with thousands of digits.
    digits = text.lstrip("0") or "0"
    if digits.isdecimal() and len(digits) < 20 and int(digits) < 2**63:
        return int(digits)
    return float(text)
