"""Pairwise tests of the driver's interfaces, modes and options."""

import pytest

pytest.register_assert_rewrite("tests.crossed.application")
