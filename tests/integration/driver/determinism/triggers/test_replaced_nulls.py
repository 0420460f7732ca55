"""A trigger's value from the clock is refused under REPLACE only if it really is NULL."""

from contextlib import closing

import pytest

import pyrqlite
from tests.support.servers import RunningServer

SCHEMA = """
    CREATE TABLE job (id INTEGER PRIMARY KEY, began);
    CREATE TABLE log (age NOT NULL DEFAULT CURRENT_TIMESTAMP);
    CREATE TRIGGER aged AFTER INSERT ON job BEGIN INSERT INTO log VALUES (unixepoch() - new.began); END;
"""
WRITE = "REPLACE INTO job VALUES (1, ?)"


@pytest.mark.every_case
@pytest.mark.parametrize("autocommit", [True, False])
def test_only_a_null_is_refused(server: RunningServer, autocommit: bool) -> None:
    with closing(pyrqlite.connect(server.url, autocommit=autocommit, clock=lambda: 100)) as db:
        db.executescript(SCHEMA)
        with db:
            db.execute(WRITE, [40])

        with pytest.raises(pyrqlite.NotSupportedError, match="coalesce"), db:
            db.execute(WRITE, [None])
        db.rollback()

        # The guard has ended with its request.
        with pytest.raises(pyrqlite.IntegrityError, match="NOT NULL"), db:
            db.execute("INSERT INTO log VALUES (NULL)")
        assert db.execute("SELECT age FROM log").fetchall() == [(60,)]
