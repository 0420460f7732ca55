"""Give a table the definition of a scratch table, without touching its rows.

This follows https://www.sqlite.org/lang_altertable.html#otheralter. A wrong definition would damage
the table on every node.

rule                                                without it

The text comes from a scratch table that SQLite     A syntax error would make the whole database
has accepted in the same transaction.               unreadable.

The server compares the layouts of both tables.     A bug in the client could make SQLite
                                                    misread the stored rows.

The request resets `writable_schema` even if the    Any client could then overwrite the schema.
statement fails (see `chained_transactions`).

The statement has no SQL syntax that `parse`        An application could skip the check of the
would accept.                                       rows against the new constraints.

The caller drops the scratch table afterwards.      The schema version would stay the same, and
                                                    other connections would keep the old definition.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import NamedTuple

from pyrqlite._protocol.endpoints import WRITABLE_SCHEMA
from pyrqlite._protocol.sql_errors import fail_with
from pyrqlite._runtime.fork_safety import cached_property
from pyrqlite._sql import tree
from pyrqlite._sql.identifiers import quote_name, quote_string
from pyrqlite._sql.minify import one_line
from pyrqlite._sql.parameters import Placeholders
from pyrqlite._sql.statement import Statement, StatementKind, parse_once

# A server that rejects this harmless statement does not allow a redefinition.
PROBE = "PRAGMA writable_schema = OFF"

# Everything that decides how SQLite reads a table's rows and automatic indexes, as a set of rows.
# The affinity rules are from https://www.sqlite.org/datatype3.html#determination_of_column_affinity
_LAYOUT = one_line("""
    SELECT * FROM (
        SELECT json_array(cid, name, dflt_value, pk, hidden, CASE
            WHEN declared GLOB '*int*' THEN 'integer'
            WHEN declared GLOB '*char*' OR declared GLOB '*clob*' OR declared GLOB '*text*' THEN 'text'
            WHEN declared GLOB '*blob*' OR declared = '' THEN 'blob'
            WHEN declared GLOB '*real*' OR declared GLOB '*floa*' OR declared GLOB '*doub*' THEN 'real'
        END)
        FROM (SELECT *, lower(type) AS declared FROM pragma_table_xinfo({table}, 'main'))
        UNION ALL
        SELECT json_array(
            substr(i.name, length('sqlite_autoindex_' || {table}) + 1),
            i.origin, c.seqno, c.cid, c."desc", lower(c.coll), c."key"
        )
        FROM pragma_index_list({table}, 'main') AS i, pragma_index_xinfo(i.name, 'main') AS c
        WHERE i.origin <> 'c'
        UNION ALL
        SELECT json_array(wr, strict) FROM pragma_table_list({table}) WHERE schema = 'main'
    )
""")
_MISMATCH = "the stored rows do not suit the new definition of the table"


class Redefinition(NamedTuple):
    """The step that gives `table` the definition of the table `scratch`.

    Both names must be spelled as in `sqlite_schema`. The scratch table must have been created with
    its name in double quotes.
    """

    table: str
    scratch: str

    def sql(self) -> str:
        """Return the SQL statements, which fail before any change if the layouts differ."""
        table = quote_string(self.table)
        scratch = quote_string(self.scratch)
        head = quote_string(f"CREATE TABLE {quote_name(self.table)}")
        scratch_head = quote_string(f"CREATE TABLE {quote_name(self.scratch)}")
        body = (
            f"(SELECT substr(sql, length({scratch_head}) + 1) FROM sqlite_schema"
            f" WHERE type = 'table' AND name = {scratch} AND instr(sql, {scratch_head}) = 1)"
        )

        # EXCEPT does not depend on the order of the rows, which could differ between nodes.
        old = _LAYOUT.format(table=table)
        new = _LAYOUT.format(table=scratch)
        is_table = f"type = 'table' AND name = {table}"
        check = (
            f"SELECT {fail_with(_MISMATCH)} WHERE {body} IS NULL"
            f" OR NOT EXISTS (SELECT 1 FROM sqlite_schema WHERE {is_table})"
            f" OR EXISTS ({old} EXCEPT {new}) OR EXISTS ({new} EXCEPT {old})"
        )

        return (
            f"{check}; PRAGMA {WRITABLE_SCHEMA};"
            f" UPDATE sqlite_schema SET sql = {head} || {body} WHERE {is_table};"
            " PRAGMA writable_schema = RESET"
        )

    def statement(self) -> Statement:
        """Return the step as DDL, which a transaction plans and logs like an ALTER TABLE."""
        text = self.sql()
        return _RedefinitionStatement(
            text,
            tokens=(),
            verb="ALTER",
            kind=StatementKind.DDL,
            placeholders=Placeholders(()),
            without_returning=text,
            redefinition=self,
        )


@dataclass(frozen=True, eq=False, kw_only=True)
class _RedefinitionStatement(Statement):
    redefinition: Redefinition

    @cached_property
    def tree(self) -> tree.AstNode:
        """An `AlterTable` node. Its spans do not refer to `text`."""
        table, scratch = map(quote_name, self.redefinition)
        node = parse_once(f"ALTER TABLE {table} RENAME TO {scratch}").tree
        assert isinstance(node, tree.AlterTable)
        node.action = "REDEFINE"
        return node
