"""A user who cannot read the schema may define objects that name a view, since none of it runs."""

from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

import pyrqlite
from rqlite_embedded import EmbeddedServer, Options
from tests.support.clients import query
from tests.support.rqlited import NodeOptions, User, write_users

USERS = (User("owner", "o", ("all",)), User("sensor", "s", ("execute", "status")))
SCHEMA = """
    CREATE TABLE reading (value);
    CREATE VIEW positive AS SELECT value FROM reading WHERE value > 0;
    INSERT INTO reading VALUES (-1), (2), (3);
"""


@pytest.fixture(params=["embedded", pytest.param("rqlited", marks=pytest.mark.rqlited)])
def url(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[str]:
    if request.param == "embedded":
        with EmbeddedServer(None, Options(auth=str(write_users(USERS, tmp_path)))) as server:
            yield server.url
    else:
        yield request.getfixturevalue("rqlited_factory")(NodeOptions(users=USERS)).url


def test_view_of_a_view(url: str) -> None:
    with (
        closing(pyrqlite.connect(url, user="owner", password="o", autocommit=True)) as owner,
        closing(pyrqlite.connect(url, user="sensor", password="s", autocommit=True)) as sensor,
    ):
        owner.executescript(SCHEMA)

        with pytest.raises(pyrqlite.NotSupportedError, match="a view"):
            sensor.execute("CREATE TABLE total AS SELECT sum(value) FROM positive")
        sensor.execute("CREATE VIEW total AS SELECT sum(value) FROM positive")

        assert query(owner, "SELECT * FROM total") == [(5,)]
