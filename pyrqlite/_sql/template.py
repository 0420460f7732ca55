"""Convert Python 3.14 template strings (`t"SELECT ... {name}"`) to parameterized SQL.

The format specifiers follow psycopg. To prevent SQL injection, values are never interpolated into
the SQL text, and a name is inserted only as a complete quoted identifier.
"""

from collections.abc import Iterator
from typing import Any, Protocol

from pyrqlite._runtime.cache import sized_cache
from pyrqlite._sql.tokenizer import TokenKind, significant
from pyrqlite.errors import ProgrammingError


class Template(Protocol):
    """The subset of `string.templatelib.Template` that the driver uses."""

    @property
    def strings(self) -> tuple[str, ...]:
        """The literal strings around the interpolations."""

    @property
    def interpolations(self) -> tuple[Any, ...]:
        """The `{...}` fields, each with `value`, `expression`, `conversion` and `format_spec`."""


def is_template(operation: object) -> bool:
    """Return whether `operation` is a template string.

    The check uses duck typing, because the `Template` class does not exist before Python 3.14.
    """
    return hasattr(operation, "interpolations") and hasattr(operation, "strings")


def bind_template(template: Template, parameters: object = None) -> tuple[str, list[object]]:
    """Convert a template string to SQL with `?` placeholders and a list of parameter values.

    `{value}` binds a value, `{name:i}` inserts an identifier, and `{part:q}` nests a template.

    Raises:
        ProgrammingError: A field has an unknown format or is inside quotes or a comment, or
            `parameters` is not None.
    """
    if not is_template(template):
        raise TypeError(f"the statement must be a str, not {type(template).__name__}")
    if parameters is not None:
        raise ProgrammingError(
            "a template string takes no parameters: put the values in braces instead"
        )

    fragments: list[str] = []
    inserted: list[tuple[int, str]] = []
    expressions: list[str] = []
    values: list[object] = []
    length = 0
    for text, expression, bound_values in _fragments(template):
        if expression is not None:
            inserted.append((length, text))
            expressions.append(expression)
        fragments.append(text)
        values += bound_values
        length += len(text)
    sql = "".join(fragments)

    misplaced = _first_misplaced(sql, tuple(inserted))
    if misplaced is None:
        return sql, values
    if misplaced < len(expressions):
        raise ProgrammingError(
            f"{{{expressions[misplaced]}}} cannot appear in quotes, in a comment, or as part of a "
            "longer word: write it on its own, without quotes"
        )
    raise ProgrammingError(
        "a template string cannot contain SQL placeholders: put the values in braces"
    )


def _fragments(template: Template) -> Iterator[tuple[str, str | None, list[object]]]:
    """Yield (SQL fragment, Python expression or None, bound values) for each part of a template."""
    strings = template.strings
    yield strings[0], None, []

    for field, text in zip(template.interpolations, strings[1:], strict=True):
        value = field.value
        written = f"{{{field.expression}:{field.format_spec}}}"
        if field.conversion is not None:
            raise ProgrammingError(
                f"{{{field.expression}!{field.conversion}}}: conversions are not supported in SQL "
                "templates; convert the value first"
            )

        if field.format_spec == "q" and is_template(value):
            yield from _fragments(value)
        elif field.format_spec == "q" or is_template(value):
            raise ProgrammingError(
                f"{written}: a nested template string requires the format q, and q cannot be used "
                "for other values"
            )
        elif field.format_spec == "i":
            if not isinstance(value, str):
                raise ProgrammingError(
                    f"{written}: an identifier must be a str, not {type(value).__name__}"
                )
            # Use backticks: SQLite treats an unknown double-quoted column name as a string.
            yield f"`{value.replace('`', '``')}`", field.expression, []
        elif field.format_spec in ("", "s"):
            yield "?", field.expression, [value]
        else:
            raise ProgrammingError(
                f"{written}: unknown format; use i for an identifier, q for a nested template, or "
                "no format for a value"
            )

        yield text, None, []


@sized_cache
def _first_misplaced(sql: str, inserted: tuple[tuple[int, str], ...]) -> int | None:
    """Check that each fragment in `inserted` forms exactly one token of `sql`.

    Return the index of the first fragment that does not, such as one inside quotes. Return
    `len(inserted)` if the fragments are valid but the template's literal text contains a
    placeholder. Return None if there is no problem.
    """
    tokens = {token.start: token for token in significant(sql)}
    for index, (start, text) in enumerate(inserted):
        token = tokens.pop(start, None)
        if token is None or token.text != text:
            return index

    if any(token.kind is TokenKind.PARAMETER for token in tokens.values()):
        return len(inserted)
    return None
