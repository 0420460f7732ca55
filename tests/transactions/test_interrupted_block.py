"""Nobody can repeat the end of a block, so an interrupt there must not leave a failed transaction open."""

from __future__ import annotations

from contextlib import closing
from unittest import mock

import pytest

import pyrqlite
from pyrqlite._engine.transaction.commit import Commit
from tests.servers import RunningServer


def test_connection_is_usable_afterwards(server: RunningServer) -> None:
    with closing(pyrqlite.connect(server.url)) as connection:
        interrupt = mock.patch.object(Commit, "run", side_effect=KeyboardInterrupt)
        with pytest.raises(KeyboardInterrupt), interrupt, connection:
            connection.execute("CREATE TABLE t (n)")
        assert not connection.in_transaction
        with connection:
            connection.execute("CREATE TABLE t (n)")
