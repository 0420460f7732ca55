"""A commit writes to the cluster first, and then to the connection's own tables."""

import pytest

from pyrqlite import OutcomeUnknownError
from tests.support.clients import query
from tests.support.io_modes import sync_only

io_mode = sync_only


def test_failure_of_the_local_commit_reports_the_applied_writes(client, other):
    client.execute("CREATE TEMP TABLE cart (item)")
    client.execute("INSERT INTO plain VALUES (1, 2)")
    client._session.transaction.joined.sqlite.set_commit_hook(lambda: True)

    with pytest.raises(OutcomeUnknownError, match="succeeded on the cluster") as raised:
        client.commit()

    assert raised.value.applied
    assert query(other, "SELECT * FROM plain") == [(1, 2)]
