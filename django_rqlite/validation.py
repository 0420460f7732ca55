"""System checks: `manage.py check --database default`, and `migrate`."""

from __future__ import annotations

from typing import Any

from django.core import checks
from django.db.backends.base.validation import BaseDatabaseValidation


class DatabaseValidation(BaseDatabaseValidation):
    """Checks whether the server enforces what models declare."""

    def check(self, **kwargs: Any) -> list[checks.CheckMessage]:
        """Return the warning rqlite.W001 if the server does not enforce foreign keys."""
        if self.connection.server.foreign_keys:
            return []
        return [
            checks.Warning(
                f"The server of the database {self.connection.alias!r} does not enforce foreign keys.",
                hint="Start every rqlited with the flag -fk. Django checks foreign keys itself only in loaddata, "
                "in tests and after migrations. DB_CASCADE, DB_SET_NULL and DB_SET_DEFAULT need the flag.",
                id="rqlite.W001",
            )
        ]
