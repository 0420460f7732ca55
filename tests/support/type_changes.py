"""The expected outcome of changing a column's type, for Alembic and Django."""

from datetime import date, datetime, time
from decimal import Decimal
from typing import Any
from uuid import UUID

KEY = UUID("12345678-9abc-4def-8123-456789abcdef")
MOMENT = datetime(2024, 5, 6, 23, 59, 59, 999999)
FAILS = object()

# (type, sample value, expected value for each target type). Unlisted conversions must fail.
_VALUES: list[tuple[str, Any, dict[str, Any]]] = [
    ("integer", 7, {"text": "7", "float": 7.0, "decimal": Decimal(7), "boolean": True, "json": 7}),
    ("float", 2.75, {"text": "2.75", "decimal": Decimal("2.75"), "json": 2.75}),
    ("decimal", Decimal("2.25"), {"text": "2.25", "float": 2.25, "json": 2.25}),
    ("boolean", True, {"text": "1", "integer": 1, "float": 1.0, "decimal": Decimal(1), "json": 1}),
    ("date", date(2024, 5, 6), {"text": "2024-05-06", "datetime": datetime(2024, 5, 6)}),
    ("datetime", MOMENT, {"text": str(MOMENT), "date": MOMENT.date(), "time": MOMENT.time()}),
    ("time", MOMENT.time(), {"text": "23:59:59.999999"}),
    ("uuid", KEY, {"text": KEY.hex}),
    ("json", {"a": 1}, {"text": '{"a": 1}'}),
    ("text", "12 apples", {"binary": b"12 apples"}),
    ("binary", b"\xff\x00", {}),
]
# (old type, value, new type, expected value)
CHANGES: list[tuple[str, Any, str, Any]] = [
    ("text", str(KEY).upper(), "uuid", KEY),
    ("text", str(2**63 - 1), "integer", 2**63 - 1),
    ("text", "8.5", "integer", FAILS),
    ("text", "", "integer", FAILS),
    ("text", "8.5", "float", 8.5),
    ("text", "8.50", "decimal", Decimal("8.5")),
    ("text", "False", "boolean", False),
    ("text", "2024-05-06", "date", date(2024, 5, 6)),
    ("text", "2024-02-30", "date", FAILS),
    ("text", "now", "datetime", FAILS),
    ("text", "2024-05-06T10:30:00.25+02:00", "datetime", datetime(2024, 5, 6, 8, 30, 0, 250000)),
    ("text", "2024-05-06 9:05:01", "datetime", datetime(2024, 5, 6, 9, 5, 1)),
    ("text", "9:05:01.5", "time", time(9, 5, 1, 500000)),
    ("text", "10:30", "time", time(10, 30)),
    ("text", '{"a": 1}', "json", {"a": 1}),
    ("json", True, "boolean", True),
    ("json", 5, "integer", 5),
    ("float", -3.0, "integer", -3),
    ("decimal", Decimal("12.00"), "integer", 12),
    ("float", 1e30, "integer", FAILS),
    ("binary", b"plain\n", "text", "plain\n"),
]
for _old, _value, _results in _VALUES:
    if "text" in _results:
        _results["binary"] = _results["text"].encode()
    CHANGES += [
        (_old, _value, new, _results.get(new, FAILS)) for new, _, _ in _VALUES if new != _old
    ]
