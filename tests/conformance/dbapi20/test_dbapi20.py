"""Run the PEP 249 suite (PyPI: dbapi-compliance) for each interface, on both servers."""

import dbapi20
import pytest

import pyrqlite
from pyrqlite import dbapi2
from tests.support import io_modes
from tests.support.rqlited import RqlitedNode
from tests.support.servers import Server, reset_server

# The suite closes connections without committing.
pytestmark = [pytest.mark.main, pytest.mark.filterwarnings("ignore::pyrqlite.UncommittedWarning")]


class Compliance(dbapi20.DatabaseAPI20Test):  # type: ignore[misc]  # it has no annotations
    """The suite, with overrides for its three driver-specific tests."""

    __test__ = False

    def tearDown(self) -> None:
        """Reset the server for the next test."""

    def test_non_idempotent_close(self) -> None:
        """Allow a second close(), as `sqlite3` does. The suite expects an error, but PEP 249 does not."""
        connection = self._connect()
        connection.close()
        connection.close()
        assert connection.closed

    def test_nextset(self) -> None:
        """The suite leaves this test abstract. Without stored procedures, there is one result set."""
        connection = self._connect()
        cursor = connection.cursor()
        self.executeDDL1(cursor)
        for sql in self._populate():
            cursor.execute(sql)
        cursor.execute(f"select name from {self.table_prefix}booze")
        assert cursor.nextset() is None
        connection.close()

    def test_setoutputsize(self) -> None:
        """The suite leaves this test abstract. The call has no effect, and values are not truncated."""
        connection = self._connect()
        cursor = connection.cursor()
        cursor.setoutputsize(1)
        cursor.setoutputsize(1, 0)
        cursor.execute("select ?", ("long" * 1000,))
        assert cursor.fetchone() == ("long" * 1000,)
        connection.close()

    def use(self, url: str) -> None:
        reset_server(url)
        self.connect_args = (url,)


class OnEmbedded(Compliance):
    @pytest.fixture(autouse=True)
    def empty_server(self, embedded_server: Server) -> None:
        self.use(embedded_server.url)


class OnRqlited(Compliance):
    @pytest.fixture(autouse=True)
    def empty_server(self, rqlited_node: RqlitedNode) -> None:
        self.use(rqlited_node.url)


class Version2(Compliance):
    """As in pyrqlite 2, fetching without a result or using a closed connection is not an error."""

    driver = dbapi2

    def test_close(self) -> None:
        with pytest.raises(AssertionError, match="Error not raised"):
            super().test_close()

    def test_fetchone(self) -> None:
        with pytest.raises(AssertionError, match="Error not raised"):
            super().test_fetchone()

    def test_fetchmany(self) -> None:
        with pytest.raises(AssertionError, match="Error not raised"):
            super().test_fetchmany()

    def test_fetchall(self) -> None:
        with pytest.raises(AssertionError, match="Error not raised"):
            super().test_fetchall()


class TestPyrqliteOnEmbedded(OnEmbedded):
    __test__ = True
    driver = pyrqlite


class TestDbapi2OnEmbedded(Version2, OnEmbedded):
    __test__ = True


class TestAsyncioOnEmbedded(OnEmbedded):
    __test__ = True
    driver = io_modes.Module()


class TestPyrqliteOnRqlited(OnRqlited):
    __test__ = True
    driver = pyrqlite


class TestAsyncioOnRqlited(OnRqlited):
    __test__ = True
    driver = io_modes.Module()


class TestDbapi2OnRqlited(Version2, OnRqlited):
    __test__ = True


def test_only_three_suite_tests_are_overridden() -> None:
    names = [name for name in dir(dbapi20.DatabaseAPI20Test) if name.startswith("test_")]
    overridden = {name for name in vars(Compliance) if name.startswith("test_")}
    assert len(names) == 36
    assert overridden == {"test_non_idempotent_close", "test_nextset", "test_setoutputsize"}
