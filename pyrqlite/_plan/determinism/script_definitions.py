"""Decide whether a script's DDL affects the volatile calls that a later write may run.

If it does, the write must be planned with the schema after that DDL, which costs a dry run. To decide
without one, this module treats old and new definitions as if they all existed at once, and assumes
that any write to a table fires all of its triggers and cascades.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Set

from pyrqlite._plan.binding.used_tables import relations_in
from pyrqlite._sql import tree
from pyrqlite._sql.schema import Schema, reachable
from pyrqlite._sql.statement import Statement
from pyrqlite._sql.volatile_functions import sources_of


class ScriptDefinitions:
    """The stored schema, and the definitions that a script has added so far. Names are folded."""

    def __init__(self, stored: Schema) -> None:
        self._stored = stored
        self._added = defaultdict[str, list[tree.AstNode]](list)  # by table or view
        self._children = defaultdict[str, set[str]](set)
        self._other_names = defaultdict[str, set[str]](set)

    def add(self, ddl: tree.AstNode) -> None:
        """Record a DDL statement."""
        match ddl:
            case tree.CreateTrigger(table=table):
                self._added[table.folded].append(ddl)
            case tree.AlterTable(action="RENAME TO", name=old, new=tree.Name() as new):
                self._other_names[old.folded].add(new.folded)
                self._other_names[new.folded].add(old.folded)
            case tree.CreateTable() | tree.CreateView() | tree.AlterTable():
                self._added[ddl.name.folded].append(ddl)
                for key in ddl.walk(tree.ForeignKeyClause):
                    self._children[key.parent.folded].add(ddl.name.folded)
            case tree.Unknown():
                for name in relations_in(ddl):
                    self._added[name].append(ddl)

    def affects(self, write: Statement, changed: Set[str]) -> bool:
        """Return whether a write may reach both a `changed` object and a stored volatile call."""
        written = reachable(_targets(write.tree), self._written_with)
        triggers = [node for name in written for node in self._triggers(name)]
        named = relations_in(write.tree).union(*map(relations_in, triggers))
        read = reachable(named, self._read_with)
        if changed.isdisjoint([*written, *read]):
            return False
        if any(
            trigger.pinned_sql for name in written for trigger in self._stored.triggers_on(name)
        ):
            return True

        evaluated = list(triggers)
        for name in read:
            evaluated += self._parts(name, tree.CreateView)
        for name in written:
            evaluated += self._parts(name, tree.Check)

        # An UPDATE uses a DEFAULT only under REPLACE.
        parts = [write.tree, *(part for trigger in triggers for part in trigger.children())]
        steps = [part for part in parts if isinstance(part, tree.Write)]
        replaces = any(step.resolution == "REPLACE" for step in steps)
        for step in steps:
            if replaces or (isinstance(step, tree.Insert) and step is not write.tree):
                evaluated += self._parts(step.target.name.folded, tree.ColumnDefinition)

        return any(map(sources_of, evaluated))

    def _names(self, name: str) -> list[str]:
        """Return all names that a table has during the script."""
        return reachable([name], self._other_names.__getitem__)

    def _parts(self, name: str, kind: type[tree.AstNode]) -> Iterator[tree.AstNode]:
        """Yield the nodes of one kind in the old and new definitions of a table or view."""
        stored = self._stored
        for alias in self._names(name):
            objects = (stored.table(alias), stored.view(alias), *stored.triggers_on(alias))
            definitions = [entry.definition for entry in objects if entry is not None]
            for definition in (*definitions, *self._added[alias]):
                yield from definition.walk(
                    tree.Unknown if isinstance(definition, tree.Unknown) else kind
                )

    def _triggers(self, name: str) -> Iterator[tree.AstNode]:
        return self._parts(name, tree.CreateTrigger)

    def _written_with(self, name: str) -> Iterator[str]:
        yield from self._other_names[name]
        for trigger in self._triggers(name):
            yield from _targets(trigger)

        if self._stored.enforces_foreign_keys:
            yield from self._children[name]
            for child, _ in self._stored.references.get(name, ()):
                if any(key.has_action for key in self._stored.tables[child].foreign_keys):
                    yield child

    def _read_with(self, name: str) -> Iterator[str]:
        for view in self._parts(name, tree.CreateView):
            yield from relations_in(view)


def _targets(node: tree.AstNode) -> set[str]:
    if isinstance(node, tree.Unknown):
        return relations_in(node)
    return {target.name.folded for target in node.walk(tree.Target)}
