"""Declare rqlite's features to SQLAlchemy's full test suite.

This module imports SQLAlchemy's `test` package, so it can only be loaded from the root of
SQLAlchemy's source distribution.
"""

from test.requirements import DefaultRequirements  # type: ignore[import-not-found]

from tests.conformance.sqlalchemy_suite import flags


class Requirements(DefaultRequirements):  # type: ignore[misc]
    """SQLAlchemy's own test requirements, with overrides for rqlite."""


flags.set_flags(Requirements, flags.OPEN, flags.CLOSED)
