"""Turning foreign keys on and deferring them, compared with `sqlite3`."""

import sqlite3
from operator import methodcaller

from tests.support.sqlite_oracle import compare as compare
from tests.support.sqlite_oracle import connection as connection

ENABLE = methodcaller("setconfig", sqlite3.SQLITE_DBCONFIG_ENABLE_FKEY, True)
ORPHAN = methodcaller("execute", "INSERT INTO sale (customer, number) VALUES ('nobody', 1)")
VIOLATION = ("IntegrityError", "FOREIGN KEY constraint failed")


def test_foreign_keys_can_be_enabled_before_the_first_write(compare):
    compare(methodcaller("execute", "BEGIN"))
    compare(ENABLE)

    assert compare(ORPHAN) == VIOLATION


def test_enabling_foreign_keys_again_keeps_the_transaction(compare):
    compare(ENABLE)
    compare(methodcaller("execute", "DELETE FROM customer WHERE id = '6f1e'"))
    compare(ENABLE)

    assert compare(methodcaller("execute", "SELECT count(*) FROM sale"))[1] == [(1,)]
    compare(methodcaller("commit"))
    assert compare(methodcaller("execute", "SELECT count(*) FROM sale"))[1] == [(1,)]


def test_empty_value_does_not_defer_foreign_keys(compare):
    compare(ENABLE)
    compare(methodcaller("execute", "PRAGMA defer_foreign_keys = ''"))

    assert compare(ORPHAN) == VIOLATION
