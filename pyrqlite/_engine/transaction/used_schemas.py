"""The schemas that a transaction has used. Others may change the schema between two of its statements."""

from __future__ import annotations

from pyrqlite._plan.plan import Plan
from pyrqlite._protocol.messages import Result
from pyrqlite._sql.pragma import shows_schema
from pyrqlite._sql.schema import Schema
from pyrqlite._sql.statement import StatementKind


class UsedSchemas:
    """The definitions that the plans of a transaction rest on, and the versions that its reads have met."""

    def __init__(self) -> None:
        # The tables and views that the plans rest on, and the schema that the commit asserts for them.
        self.names: set[str] = set()
        self.latest: Schema | None = None
        # When the oldest schema was loaded, by the clock of the version table.
        self.time: int | None = None
        # Two of them define a used name differently, so that one assertion does not cover all plans.
        self.is_mixed = False
        # The schemas that writes were planned with, each with the names that these rest on.
        self._of_writes: dict[Schema, set[str]] = {}
        # The last one by which all writes meant the same.
        self._compared: Schema | None = None
        # SQLite's `schema_version` at the last request, and whether it has changed since all reads were compared.
        self._version: int | None = None
        self.spans_versions = False

    @property
    def of_writes(self) -> frozenset[Schema]:
        """The schemas that the writes were planned with."""
        return frozenset(self._of_writes)

    @property
    def may_have_new_keys(self) -> bool:
        """Whether the server may enforce a foreign key that a write was not planned with."""
        latest = self.latest
        if latest is None or not latest.enforces_foreign_keys:
            return False
        return any(each is not latest for each in self._of_writes)

    def note_schema(self, schema: Schema, time: int) -> None:
        """Note that the next statement is planned with this schema, which was loaded at this time."""
        if (old := self.latest) is not None and old is not schema:
            self.is_mixed |= any(
                old.texts_of(name) != schema.texts_of(name) for name in self.names
            ) or (schema.enforces_foreign_keys and old.user_objects != schema.user_objects)
        self.latest = schema
        self.time = time if self.time is None else min(time, self.time)

    def note_names(self, plan: Plan) -> None:
        """Note the definitions that a statement rests on."""
        self.names |= plan.asserted_names
        kind = plan.statement.kind
        is_read = kind is StatementKind.READ or (
            kind is StatementKind.PRAGMA and shows_schema(plan.statement)
        )
        if self.latest is not None and not is_read:
            self._of_writes.setdefault(self.latest, set()).update(plan.used_names)

    def forget_writes(self) -> None:
        """Note that no write, and no error of one, is kept any more."""
        self._of_writes = {}

    def move_to(self, schema: Schema, time: int) -> None:
        """Let the commit assert this schema alone. The caller has to see that all plans hold for it."""
        self.latest, self.time, self.is_mixed = schema, time, False

    def writes_hold_for(self, schema: Schema) -> bool:
        """Return whether a schema has the definitions that the writes were planned with."""
        return all(schema.defines_as(old, names) for old, names in self._of_writes.items())

    def is_compared(self, schema: Schema) -> bool:
        """Return whether all writes were planned with this schema, or compared with it."""
        return schema is self._compared or all(each is schema for each in self._of_writes)

    def note_compared(self, schema: Schema) -> None:
        """Note that all writes mean the same by this schema."""
        self._compared = schema

    def note_version(self, clock: Result) -> None:
        """Take the result of CLOCK. It is the only trace of DDL by a program without the driver."""
        if clock.error is None:
            version = clock.values[0][1]
            self.spans_versions |= self._version not in (None, version)
            self._version = version

    def note_one_version(self) -> None:
        """Note that the reads give the same results by one schema."""
        self.spans_versions = False
