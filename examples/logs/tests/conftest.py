"""The example needs orjson, which the newest Python may not have yet."""

from importlib.util import find_spec

if find_spec("orjson") is None:
    collect_ignore = ["test_cost.py", "test_kafka.py", "test_logs.py", "test_page.py"]
