"""A Django database backend for rqlite: `"ENGINE": "django_rqlite"`.

- Django's usual modules: `base`, `client`, `compiler`, `creation`, `features`, `introspection`,
  `operations`, `schema` and `validation`. `sqlite3` is an alias of the backend.
- Connections: `settings`, `dbapi`, `driver_cursor` and `errors`.
- Transactions: `block_lock`, `retry`, `request_state` and `migrate_command`.
- SQL functions: `functions`, `temporal`, `zones`, `let_expressions`, `server_functions` and
  `client_functions`.
- Tests: `memory_databases`, `server_claim` and `constraint_check`.
- django-dbbackup: `backup_connector` and `backup_default`.
"""

from django_rqlite.errors import OutcomeUnknownError, SerializationError, UniqueConflictError
from django_rqlite.retry import retry_on_conflict

__all__ = ["OutcomeUnknownError", "SerializationError", "UniqueConflictError", "retry_on_conflict"]
