"""Examine the schema on the server, for a user without the `query` permission.

The driver can neither freeze nor pin SQL that it cannot read. The write therefore fails if it could
run a trigger, a view, a computed DEFAULT, a volatile CHECK, or an extension that is not known to be
pure. The tests search the stored text, so they err on the side of a refusal.
"""

from collections.abc import Iterable, Iterator

from pyrqlite._plan.binding.cascades import TableChange, changes_of
from pyrqlite._plan.binding.column_values import names_in
from pyrqlite._plan.binding.statement_shape import dropped_table, runs_stored_sql
from pyrqlite._plan.binding.used_tables import relations_in
from pyrqlite._plan.determinism.evaluated_parts import evaluated_parts
from pyrqlite._plan.determinism.unknown_sources import suspects_in
from pyrqlite._plan.guards.largest_key import key_refusal
from pyrqlite._plan.guards.volatile_text import HAS_VOLATILE_CHECK, IS_COMPUTED
from pyrqlite._plan.keys.key_injection import LAST_KEY
from pyrqlite._protocol.error_mapping import refuse_with
from pyrqlite._protocol.server_extensions import MODULES, UNFLAGGED
from pyrqlite._sql import tree
from pyrqlite._sql.identifiers import quote_name, quote_string
from pyrqlite._sql.minify import one_line
from pyrqlite._sql.schema import INTERNAL_PREFIX, Schema
from pyrqlite._sql.statement import Statement

NEEDS_QUERY = (
    "which the driver must read to keep the nodes equal: grant this user the query permission"
)
_EVENTS = ("insert", "update", "delete")
_MAY_REPLACE = "lower(s.sql) GLOB '*conflict*replace*'"


def unseen_schema_guard(statement: Statement) -> list[str]:
    """Return the statements that fail if the nodes could differ after this one."""
    root = statement.tree
    tests = [*_change_tests(statement), *_read_tests(statement)]
    if isinstance(root, tree.AlterTable) and runs_stored_sql(statement, has_foreign_keys=False):
        is_altered = f"s.name = {quote_string(root.name.folded)} COLLATE NOCASE"
        tests.append(
            ("a CHECK constraint", f"sqlite_schema s WHERE {is_altered} AND {HAS_VOLATILE_CHECK}")
        )

    guards = [
        f"SELECT {refuse_with(f'this write may use {subject}, {NEEDS_QUERY}')} FROM {rows}"
        for subject, rows in tests
    ]
    if isinstance(root, tree.Insert):
        # A table without a rowid leaves the name to the outer query.
        table = root.target.name.name.text
        last_row = (
            f"SELECT {key_refusal(table)} FROM {quote_name(table)} WHERE _rowid_ = {LAST_KEY}"
        )
        guards.append(f"SELECT ({last_row}) FROM (SELECT 0 AS _rowid_)")
    return guards


def _change_tests(statement: Statement) -> Iterator[tuple[str, str]]:
    """Yield what a write's changes may run, each with the FROM clause that finds it."""
    root = statement.tree
    if isinstance(root, tree.Write):
        changes = list(changes_of(root))
    elif dropped := dropped_table(statement):
        changes = [TableChange(dropped, "DELETE", fires_triggers=False)]
    elif statement.is_dml:
        changes = [TableChange(name, "UPDATE", "REPLACE") for name in sorted(names_in(root))]
    else:
        return

    replaces = any(change.resolution == "REPLACE" for change in changes)
    events = {change.event.lower() for change in changes if change.fires_triggers}
    if replaces:
        events = set(_EVENTS)
    objects = _changed_objects({change.table for change in changes}, removes=events != {"insert"})

    fires = " OR ".join(f"lower(s.sql) GLOB '*{event}*on*begin*'" for event in sorted(events))
    is_trigger = f"s.type = 'trigger' AND s.name NOT GLOB '{INTERNAL_PREFIX}*'"
    yield "a trigger", f"{objects} AND {is_trigger} AND (NOT is_target OR {fires or 0})"

    tables = f"{objects} AND s.type = 'table' AND s.rootpage"
    if events - {"delete"}:
        yield "a CHECK constraint", f"{tables} AND {HAS_VOLATILE_CHECK}"
    else:
        yield "a CHECK constraint", f"{tables} AND NOT is_target AND {HAS_VOLATILE_CHECK}"

    is_used = f"""is_target AND "notnull" AND {replaces or _MAY_REPLACE}"""
    is_used += " OR NOT is_target AND lower(s.sql) GLOB '*references*set*default*'"
    if isinstance(root, tree.Insert) and (
        root.columns or isinstance(root.source, tree.DefaultValues)
    ):
        listed = _literals(root.columns.folded if root.columns else ())
        is_used += f" OR is_target AND c.name COLLATE NOCASE NOT IN ({listed})"
    columns = f"pragma_table_xinfo(s.name, 'main') c WHERE {IS_COMPUTED} AND ({is_used})"
    yield "a computed DEFAULT", f"{tables} AND EXISTS (SELECT 1 FROM {columns})"


def _changed_objects(targets: set[str], *, removes: bool) -> str:
    """Return a FROM clause with the objects of the targets, and of the tables that actions reach."""
    rows = ",".join(f"({quote_string(name)}, 1)" for name in sorted(targets))
    may_remove = (
        f"EXISTS (SELECT 1 FROM sqlite_schema s WHERE s.name = t COLLATE NOCASE AND {_MAY_REPLACE})"
    )
    return one_line(f"""
        (WITH RECURSIVE changed (t, is_target) AS (
            VALUES {rows}
            UNION SELECT child.name, 0 FROM changed CROSS JOIN sqlite_schema child
            WHERE (NOT is_target OR {removes or may_remove})
                AND (SELECT foreign_keys FROM pragma_foreign_keys)
                AND child.rootpage AND instr(lower(child.sql), 'references') AND EXISTS (
                    SELECT 1 FROM pragma_foreign_key_list(child.name, 'main')
                    WHERE "table" = t COLLATE NOCASE
                        AND (on_delete GLOB '[CS]*' OR on_update GLOB '[CS]*')
                )
        ) SELECT * FROM changed) CROSS JOIN sqlite_schema s WHERE s.tbl_name = t COLLATE NOCASE
    """)


def _read_tests(statement: Statement) -> Iterator[tuple[str, str]]:
    """Yield the views and extensions that a statement may use, like `_change_tests`."""
    root = statement.tree
    suspects = suspects_in(evaluated_parts(statement, Schema()), Schema())
    if functions := _literals(suspect.name for suspect in suspects if not suspect.is_table):
        yield "an extension function", f"{UNFLAGGED} AND lower(name) IN ({functions})"
    if not (statement.is_dml or isinstance(root, tree.CreateTableAs)):
        return

    named = f"sqlite_schema s WHERE s.name COLLATE NOCASE IN ({_literals(relations_in(root))})"
    options = "replace(lower(s.sql), ' ', '')"
    has_content = f"{options} GLOB '*content=*' || replace(lower(v.name), ' ', '') || '*'"
    views = f"SELECT 1 FROM sqlite_schema v WHERE v.type = 'view' AND {has_content}"
    shadows = "SELECT 1 FROM sqlite_schema o WHERE instr(o.name, s.name || '_') = 1"
    yield (
        "a view or virtual table",
        one_line(f"""
        {named} AND s.type != 'trigger' AND NOT s.rootpage AND (
            s.type = 'view' OR EXISTS ({views}) OR NOT EXISTS ({shadows})
            OR instr({options}, 'filename=')
        )
    """),
    )

    read = {reference.name.folded for reference in root.walk(tree.TableRef)}
    if modules := _literals(read & {suspect.name for suspect in suspects if suspect.is_table}):
        unshadowed = "name NOT IN (SELECT lower(name) FROM sqlite_schema)"
        yield "a virtual table", f"({MODULES}) WHERE name IN ({modules}) AND {unshadowed}"


def _literals(names: Iterable[str]) -> str:
    return ",".join(map(quote_string, sorted(set(names))))
