"""The objects that a sandbox has created for one version of its schema."""

import itertools

from pyrqlite._plan.conflicts.predicate import layouts_of
from pyrqlite._sandbox import constraint_hooks
from pyrqlite._sql.schema import Schema

_numbers = itertools.count()


class Definitions:
    """One version of the sandbox's schema, with the hooks installed for it."""

    def __init__(self, schema: Schema) -> None:
        self.schema = schema
        self.layouts = layouts_of(schema)
        self.hooks = constraint_hooks.Hooks(schema, self.layouts.__getitem__)
        # The hook DDL for each table, in installation order.
        self.hooked: dict[str, list[str]] = {}
        self.ready: set[tuple[str, bool]] = set()  # same format as `SandboxPlan.uses`
        # Prepended to each statement as a cache key. After DDL, a statement from apsw's cache would
        # report outdated columns.
        self.prefix = f"/* {next(_numbers)} */"
