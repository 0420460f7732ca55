"""Track the definitions that a transaction uses. If another client changes one, that is a conflict.

Statements are planned with a cached schema: their regions, their keys and the sandbox all follow from it. A new
trigger or index would make those plans wrong. Definitions are compared by name, so that DDL on other tables does
not fail the transaction.
"""

from __future__ import annotations

from collections.abc import Set

from pyrqlite._database.state.database import SchemaCache
from pyrqlite._plan.conflicts.schema_fingerprint import definition_of
from pyrqlite._plan.plan import Plan
from pyrqlite._sql.schema import Schema
from pyrqlite.errors import SerializationError


class UsedSchema:
    """The definitions that the plans of a transaction rest on."""

    def __init__(self) -> None:
        # Statements are planned with it, or with what the transaction's own DDL makes of it.
        self.base: Schema | None = None
        # The commit asserts it, and that no DDL is newer than its time, by the clock of the version table.
        self.latest: Schema | None = None
        self.time = 0
        # The tables and views that are used, and whether `latest` defines one of them in another way.
        self.names: set[str] = set()
        self.has_changed = False
        # An answer of the server has shown whether the cached schema is old.
        self.is_confirmed = False
        # The values of SQLite's `schema_version` in answers.
        self.versions: set[int] = set()

    def use(self, names: Set[str], base: Schema | None) -> None:
        """Add the names that a statement uses. `base` is the schema that was current when it was planned."""
        self.names |= names
        if base is not self.latest:
            self._compare(names, base)

    def use_confirmed(self, plan: Plan, base: Schema | None, cache: SchemaCache) -> bool:
        """Add the names that a plan uses and return True, if `base` is confirmed and still current."""
        if not (self.is_confirmed and base is self.latest is cache.schema and cache.expires_at):
            return False
        self.names |= plan.asserted_names
        return True

    def follow_cache(self, cache: SchemaCache) -> bool:
        """Adopt the cached schema and return True, unless it is stale. The transaction must have no DDL."""
        schema = cache.schema
        if schema is None or not cache.is_fresh():
            return False
        if not (schema is self.base is self.latest and cache.time == self.time):
            self.follow(schema, cache.time_of(schema), has_own_ddl=False)
        return True

    def follow(self, schema: Schema, time: int, *, has_own_ddl: bool) -> None:
        """Adopt a schema that was loaded at this time, and record whether a used definition has changed."""
        self.time = time
        if schema is not self.latest:
            self.latest = schema
            self._compare(self.names, self.base)
        if not has_own_ddl:
            self.base = schema

    def _compare(self, names: Set[str], old: Schema | None) -> None:
        if old is not None and (new := self.latest) is not None:
            self.has_changed |= any(
                definition_of(old, name) != definition_of(new, name) for name in names
            )

    def add_version(self, version: int) -> bool:
        """Take a new `schema_version` from an answer. Return whether earlier answers had other ones."""
        self.versions.add(version)
        self.is_confirmed = True
        return len(self.versions) > 1

    def confirm(self) -> None:
        """Record that the cached schema was compared with that of a node, or loaded, during the transaction."""
        self.is_confirmed = True

    def check(self) -> None:
        """Raise SerializationError if a used definition has changed."""
        if self.has_changed:
            raise SerializationError(
                "another client has changed the schema of what this transaction uses: run the transaction again"
            )
