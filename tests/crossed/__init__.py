"""Each pair of ways to use the driver gives what its pages promise, or is refused."""

import pytest

pytest.register_assert_rewrite("tests.crossed.application")
