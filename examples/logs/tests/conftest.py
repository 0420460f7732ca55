"""The example needs orjson, which the newest Python may not have yet."""

from importlib.util import find_spec

from tests.support.isolation import clean_environment  # noqa: F401  # an autouse fixture

if find_spec("orjson") is None:
    collect_ignore = ["test_cost.py", "test_kafka.py", "test_logs.py", "test_page.py"]
