"""Pairwise tests of the driver's interfaces, modes and options."""

import pytest

pytest.register_assert_rewrite("tests.integration.driver.feature_pairs.application")
