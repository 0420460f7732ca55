"""Look up a statement in the table of PRAGMAs."""

from pyrqlite._sql import tree
from pyrqlite._sql.identifiers import fold
from pyrqlite._sql.pragmas.pragma_settings import boolean, canonical
from pyrqlite._sql.pragmas.pragma_table import PRAGMAS, UNLISTED, Pragma, PragmaKind, Trait
from pyrqlite._sql.statement import Statement, StatementKind
from pyrqlite.errors import InvalidStatementError, NotSupportedError


def _pragma(statement: Statement) -> tree.Pragma | None:
    """Return a PRAGMA's syntax tree, or None for other statements. Raise on a syntax error."""
    if statement.kind is not StatementKind.PRAGMA:
        return None

    if isinstance(statement.tree, tree.Unknown):
        # Never send a malformed PRAGMA: SQLite may apply it before reaching the syntax error.
        reason = statement.tree.reason
        for name in sorted(name.folded for name in statement.tree.names):
            if Trait.SHARED in PRAGMAS.get(name, UNLISTED).traits:
                raise NotSupportedError(f"PRAGMA {name} cannot be set over rqlite ({reason})")
        raise InvalidStatementError(reason)

    assert isinstance(statement.tree, tree.Pragma)
    return statement.tree


def is_pragma(text: str) -> bool:
    """Return whether `Statement.text` is a PRAGMA, without parsing it."""
    return text[:6].upper() == "PRAGMA"


def pragma_name(statement: Statement) -> str:
    """Return the PRAGMA's lowercase name, or "" for other statements."""
    pragma = _pragma(statement)
    return "" if pragma is None else pragma.name.folded


def pragma_row(statement: Statement) -> Pragma:
    """Return the statement's row of the table."""
    return PRAGMAS.get(pragma_name(statement), UNLISTED)


def has_trait(statement: Statement, trait: Trait) -> bool:
    """Return whether the statement is a PRAGMA with this trait."""
    return trait in pragma_row(statement).traits


def pragma_argument(statement: Statement) -> str | None:
    """Return the PRAGMA's lowercase argument, if it has one."""
    pragma = _pragma(statement)
    if pragma is None or pragma.argument is None:
        return None
    return fold(pragma.argument)


def is_for_main(statement: Statement) -> bool:
    """Return whether a well-formed PRAGMA names the main database, or no database."""
    assert isinstance(statement.tree, tree.Pragma)
    schema = statement.tree.name.schema
    return schema is None or schema.folded == "main"


def pragma_kind(statement: Statement) -> PragmaKind:
    """Classify a PRAGMA by its name and by whether it has an argument."""
    row = pragma_row(statement)
    return row.bare_kind if pragma_argument(statement) is None else row.kind


def stays_in_client(statement: Statement) -> bool:
    """Return whether a PRAGMA changes nothing on the server, and must stay out of the Raft log."""
    row = pragma_row(statement)
    kind = pragma_kind(statement)
    if kind is PragmaKind.READ:
        return Trait.SENT not in row.traits
    if kind is PragmaKind.CONNECTION and row.fixed is not None:
        return canonical(pragma_argument(statement) or "") == str(row.fixed)
    return kind is PragmaKind.TUNING or Trait.SKIPPED in row.traits


def assigned(name: str, statement: Statement) -> bool | None:
    """Return the Boolean that a statement assigns to the PRAGMA `name`, or None if it does not."""
    argument = pragma_argument(statement) if pragma_name(statement) == name else None
    return None if argument is None else boolean(argument)


def own_setting(statement: Statement) -> tuple[str, bool] | None:
    """Return (name, value) if the PRAGMA changes a switch that the driver emulates, or None."""
    argument = pragma_argument(statement)
    if argument is None or not has_trait(statement, Trait.SWITCH):
        return None
    return pragma_name(statement), boolean(argument)
