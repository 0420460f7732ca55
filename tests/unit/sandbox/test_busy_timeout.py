"""The busy timeout must be set before the first ATTACH, which reads the attached file's schema."""

from contextlib import closing

import pytest

from pyrqlite._client_objects.connection_sandbox import ConnectionSandbox
from pyrqlite._client_objects.python_functions import Functions


@pytest.mark.parametrize(
    ("seconds", "milliseconds"), [(5.0, 5000), (0.0, 0), (None, 2**31 - 1), (1e9, 2**31 - 1)]
)
def test_busy_timeout_is_set_before_any_attach(seconds: float | None, milliseconds: int) -> None:
    sandbox = ConnectionSandbox("UTF-8")
    with closing(sandbox.sqlite):
        sandbox.configure(Functions(), set(), seconds)
        assert sandbox.sqlite.pragma("busy_timeout") == milliseconds
