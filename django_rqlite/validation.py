"""System checks: `manage.py check --database default`, and `migrate`."""

from __future__ import annotations

from typing import Any

from django.core import checks
from django.db.backends.base.validation import BaseDatabaseValidation

from pyrqlite.admin import check
from pyrqlite.errors import hides_locals

# Only a node that is silent or behind makes `migrate` wait.
_WAIT_SECONDS = 2.0
# With one of these findings a statement would fail, or wait for a leader.
_UNUSABLE = frozenset({"leader", "login", "old"})


class DatabaseValidation(BaseDatabaseValidation):
    """Checks the cluster, and whether it enforces what models declare."""

    @hides_locals
    def check(self, **kwargs: Any) -> list[checks.CheckMessage]:
        """Return the findings of `pyrqlite check`, and rqlite.W001 if foreign keys are not enforced.

        All are warnings, since an error would stop `migrate`. Nothing is written.
        """
        alias = self.connection.alias
        diagnosis = check(
            **self.connection.get_connection_params(), trials=False, wait=_WAIT_SECONDS
        )
        found: list[checks.CheckMessage] = [
            checks.Warning(each.problem, hint=each.remedy, obj=alias, id=f"rqlite.{each.kind}")
            for each in diagnosis.findings
        ]
        is_usable = diagnosis.nodes and _UNUSABLE.isdisjoint(each.kind for each in diagnosis.errors)
        if is_usable and not self.connection.server.foreign_keys:
            found.append(
                checks.Warning(
                    f"The server of the database {alias!r} does not enforce foreign keys.",
                    hint="Start every rqlited with the flag -fk. Django checks foreign keys itself only in "
                    "loaddata, in tests and after migrations. DB_CASCADE, DB_SET_NULL and DB_SET_DEFAULT "
                    "need the flag.",
                    id="rqlite.W001",
                )
            )
        return found
