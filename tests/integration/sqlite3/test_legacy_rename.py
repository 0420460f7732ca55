"""A rename with `legacy_alter_table` affects the connection as any other statement does."""

from operator import methodcaller

from tests.support.sqlite_oracle import Compare


def test_rename_ends_the_deferral_of_foreign_keys(compare: Compare) -> None:
    compare(methodcaller("execute", "PRAGMA legacy_alter_table = ON"))
    compare(methodcaller("execute", "PRAGMA defer_foreign_keys = ON"))

    compare(methodcaller("execute", "ALTER TABLE empty RENAME TO void"))

    assert compare(methodcaller("execute", "PRAGMA defer_foreign_keys"))[1] == [(0,)]
