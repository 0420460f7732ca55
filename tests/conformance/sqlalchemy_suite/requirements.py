"""Declare rqlite's features to SQLAlchemy's compliance suite."""

from sqlalchemy.testing.requirements import SuiteRequirements

from tests.conformance.sqlalchemy_suite import flags


class Requirements(SuiteRequirements):
    """SQLAlchemy's default requirements, with overrides for SQLite and rqlite."""

    def get_order_by_collation(self, config: object) -> str:
        return "NOCASE"


flags.set_flags(Requirements, flags.OPEN_LIKE_SQLITE, flags.CLOSED_LIKE_SQLITE)
flags.set_flags(Requirements, flags.OPEN, flags.CLOSED)
