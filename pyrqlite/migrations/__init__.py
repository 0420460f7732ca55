"""Support for table rebuilds, shared by the SQLAlchemy dialect and the Django backend. Not for applications."""

from pyrqlite._sql.table_clauses import TableClauses, has_collation, parse_clauses
from pyrqlite.migrations.type_changes import conversion_sql

__all__ = ["TableClauses", "conversion_sql", "has_collation", "parse_clauses"]
