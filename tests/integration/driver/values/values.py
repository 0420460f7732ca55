"""Edge-case values and declared types that are prone to conversion errors."""

import math
from random import Random
from typing import Any

from tests.support.generators import schemas

Value = None | int | float | str | bytes

INTEGERS: list[Value] = [
    0,
    1,
    -1,
    2,
    10,
    2**31,
    2**53 + 1,
    -(2**53) - 1,
    2**63 - 1,
    -(2**63),
    1700000000,
]
REALS: list[Value] = [
    *(0.0, 1.0, 0.5, 0.1, 0.1 + 0.2, -2.0, 1e15, 1e16, 1e20, 1e21, 1e22, 1e300, 1.7e308),
    *(5e-324, 2.2250738585072014e-308, 1e-6, 1e-7, 2**53 + 2.0, 9.2e18, 2.0**63, 1e19),
    *(123456789012345.67, 1 / 3, math.pi, math.inf, -math.inf),
]
TEXTS: list[Value] = [
    "", "a", "text", "A", "é", "日本", "\U0001f600", " ", "\n", "\t", '"', "\\", "'", "a\0b", "\0",
    "1", "1.0", "-5", " 7 ", "1e3", "0x10", "9223372036854775808", "inf", "nan", "null", "true",
    "[1]", '{"a":[1,2]}', '["41"]', '[["41"]]', "[]", '"x"', "\ufffd", "x\ufffdy", "\x7f\x01\x1f",
    "x'6869'", "X''", " x'00' ", "x'6", "x'zz'", "\u2003x'00'\u00a0", "x'00'\n",
    "2024-01-02", "2024-01-02 03:04:05", "2024-01-02T03:04:05Z", "2024-01-02T03:04:05.678+02:00",
    "0001-01-01T00:00:00Z", "12:30", "not a date", "<&>\u2028\u2029", "?", ":a", "$1", "%s", "--", "/*",
    "long " * 300,
]  # fmt: skip
BLOBS: list[Value] = [
    b"", b"\0", b"\xff\xfe", b"a", b"abc", b"[1]", b"x'00'", b"\xef\xbf\xbd", b"1", b"41", b"\xc3",
    bytes(range(256)),
]  # fmt: skip
POOLS: list[list[Value]] = [[None], INTEGERS, REALS, TEXTS, BLOBS]

DECLARED = [
    "", "INTEGER", "TEXT", "REAL", "BLOB", "NUMERIC", "INT", "BIGINT", "DOUBLE PRECISION", "FLOAT",
    "DOUBLE", "DECIMAL(10,2)", "BOOLEAN", "DATE", "DATETIME", "TIMESTAMP", "TIME", "VARCHAR(20)",
    "CLOB", "JSON", "UUID", "NCHAR(5)", "TEXT COLLATE NOCASE", "date", "datetime(6)", "ANY",
    "timestamp with time zone", "STRING", "VARYING CHARACTER(9)", "Boolean", "TEXT NOT NULL DEFAULT 'd'",
]  # fmt: skip


def chance(random: Random, percent: int) -> bool:
    """Return True at this rate. Hypothesis shrinks the result to False."""
    return random.randrange(100) >= 100 - percent


def value(random: Random) -> Value:
    """Return a random value of any storage class."""
    kind = random.randrange(6)
    if kind < 5:
        return random.choice(POOLS[kind])
    return _random_value(random)


def _random_value(random: Random) -> Value:
    kind = random.randrange(4)
    if kind == 0:
        return random.randint(-(2**63), 2**63 - 1)
    if kind == 1:
        mantissa = random.randint(-(2**53), 2**53)
        return math.ldexp(mantissa, random.randint(-1074, 970))
    if kind == 2:
        return "".join(
            chr(random.choice(_CODES) + random.randrange(16)) for _ in range(random.randrange(12))
        )
    return random.randbytes(random.randrange(12))


_CODES = [0x61, 0x30, 0x20, 0x00, 0x22, 0x27, 0x50, 0x80, 0xE0, 0x2020, 0xFFF0, 0x1F600, 0xD7F0]


def literal(value: Value) -> str:
    """Return `value` as an SQL literal or constant expression."""
    if isinstance(value, str) and "\0" in value:
        return f"CAST(x'{value.encode().hex()}' AS TEXT)"
    if isinstance(value, float) and math.isinf(value):
        return "9e999" if value > 0 else "-9e999"
    if value == -(2**63) and isinstance(value, int):
        return "(-9223372036854775807-1)"
    return schemas.literal(value)


def sortable_row(row: Any) -> tuple[str, ...]:
    """Return a sortable form of a row that distinguishes 1, 1.0 and '1'."""
    return tuple(repr(cell + 0.0 if isinstance(cell, float) else cell) for cell in row)
