"""A fixture for features that must work on each kind of database that `connect` accepts."""

import pytest

from tests.support.servers import reset_server


@pytest.fixture(
    params=[
        "file",
        pytest.param("rqlited_node", marks=pytest.mark.rqlited),
        pytest.param("rqlited_with_keys", marks=pytest.mark.rqlited),
    ]
)
def target(request, tmp_path):
    """The URL of an empty database: a file, or rqlited without and with `-fk`."""
    if request.param == "file":
        return f"file:{tmp_path / 'test.db'}"

    url = request.getfixturevalue(request.param).url
    reset_server(url)
    return url
