"""Until a connection chooses a foreign key setting, a skipped ON DELETE action leaves no orphan."""

from collections.abc import Iterator, Sequence
from unittest.mock import Mock

import apsw
import pytest
import sqlalchemy as sa

from pyrqlite._plan.guards.skipped_actions import orphan_watches
from pyrqlite._sql.statement import parse
from tests.support.servers import RunningServer
from tests.support.sqlite_oracle import schema_of

SCHEMA = (
    "CREATE TABLE user (id INTEGER PRIMARY KEY, name)",
    "CREATE TABLE note (user REFERENCES user ON DELETE CASCADE, text)",
    "CREATE TABLE team (org TEXT, code TEXT, PRIMARY KEY (org, code))",
    "CREATE TABLE seat (org, code, FOREIGN KEY (org, code) REFERENCES team ON DELETE SET NULL)",
    "CREATE TABLE visit (user REFERENCES user)",
    "CREATE TABLE ban (user)",
    "CREATE TRIGGER banned AFTER INSERT ON ban BEGIN DELETE FROM user WHERE id = new.user; END",
    "INSERT INTO user VALUES (1, 'without notes'), (2, 'with a note')",
    "INSERT INTO note VALUES (2, 'private'), (9, 'an older orphan')",
    "INSERT INTO visit VALUES (1)",
    "INSERT INTO team VALUES ('a', 'x')",
    "INSERT INTO seat VALUES ('a', 'x')",
)
DELETE = "DELETE FROM user WHERE id = 2"
ADD = "INSERT INTO user (name) VALUES ('next')"
NOTES = "SELECT name FROM note JOIN user ON id = user"


def run(engine: sa.Engine, statements: Sequence[str]) -> None:
    with engine.begin() as connection:
        for sql in statements:
            connection.exec_driver_sql(sql)


@pytest.fixture
def engine(server: RunningServer) -> Iterator[sa.Engine]:
    made = sa.create_engine(server.url.replace("http://", "sqlite+rqlite://"))
    run(made, SCHEMA)
    yield made
    made.dispose()


@pytest.mark.main
@pytest.mark.parametrize(
    "statements",
    [
        [DELETE],
        [f"{DELETE} RETURNING name"],
        ["DELETE FROM team"],
        ["INSERT INTO ban VALUES (2)"],
        [DELETE, ADD],
        ["DELETE FROM user WHERE id = 1", ADD, DELETE],
        ["DELETE FROM user"],
        [DELETE, "ALTER TABLE note RENAME TO memo"],
        ["CREATE INDEX by_user ON note (user)", DELETE],
    ],
)
@pytest.mark.parametrize("level", ["AUTOCOMMIT", "SERIALIZABLE"])
def test_orphan_is_refused(engine: sa.Engine, statements: list[str], level: str) -> None:
    with pytest.raises(sa.exc.IntegrityError, match="Add foreign_keys=on to the URL"):
        run(engine.execution_options(isolation_level=level), statements)

    with engine.connect() as connection:
        assert connection.exec_driver_sql(NOTES).scalars().all() == ["with a note"]


@pytest.mark.parametrize(
    ("statements", "owners"),
    [
        (["DELETE FROM user WHERE id = 1"], ["with a note"]),
        (["DELETE FROM note WHERE user = 2", DELETE, ADD], []),
        ([DELETE, "DELETE FROM note WHERE user = 2", ADD], []),
        ([DELETE, "INSERT INTO user VALUES (2, 'again')"], ["again"]),
        (["REPLACE INTO user VALUES (2, 'again')"], ["again"]),
        (["SAVEPOINT s", DELETE, "ROLLBACK TO s", ADD], ["with a note"]),
        (["PRAGMA foreign_keys = OFF", DELETE], []),
        (["PRAGMA foreign_keys = ON", DELETE, ADD], []),
    ],
)
def test_other_writes_work(engine: sa.Engine, statements: list[str], owners: list[str]) -> None:
    run(engine, statements)

    with engine.connect() as connection:
        assert connection.exec_driver_sql(NOTES).scalars().all() == owners

    # Nothing of the guard is left to fail a later request.
    run(engine, ["DELETE FROM user WHERE id = 9", ADD])


def test_guard_scans_the_child_table_a_fixed_number_of_times() -> None:
    database = apsw.Connection(":memory:")
    database.execute(";".join(SCHEMA))
    database.executemany("INSERT INTO user VALUES (?, '')", [(key,) for key in range(10, 1010)])
    database.executemany("INSERT INTO note VALUES (2, '')", [()] * 1000)
    delete = "DELETE FROM user WHERE id > 2"
    [watch] = orphan_watches(parse(delete), schema_of(database))
    progress = Mock(return_value=False)

    database.set_progress_handler(progress, 1000)
    database.execute(
        ";".join([watch.begin, delete, watch.before_new_keys, *[ADD] * 100, watch.end])
    )

    assert 0 < progress.call_count < 100


def test_url_can_allow_orphans(engine: sa.Engine) -> None:
    allowing = sa.create_engine(engine.url.update_query_dict({"foreign_keys": "off"}))

    run(allowing, [DELETE])

    with allowing.connect() as connection:
        assert connection.exec_driver_sql("SELECT count(*) FROM note").scalar() == 2
    allowing.dispose()
