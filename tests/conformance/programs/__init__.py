import pytest

pytest.register_assert_rewrite("tests.conformance.programs.running")
