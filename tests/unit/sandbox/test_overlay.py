"""The schemas after each DDL statement share their unchanged tables, but read like dicts."""

from types import MappingProxyType

import pytest

from pyrqlite._sandbox.schema_description import with_changes

BASE = {f"t{number}": number for number in range(9)}
# Each step has the names that DDL has touched, and the new values of those that still exist.
STEPS = [
    (set(), {}),
    ({"t1"}, {"t1": -1}),
    ({"new", "never"}, {"new": 9}),
    ({"new"}, {}),
    ({"t2"}, {}),
    ({"t3"}, {"t3": -3}),
    (set("abcd"), dict.fromkeys("abcd", 0)),
]


@pytest.mark.parametrize("is_shared", [False, True])
def test_each_version_equals_a_dict_and_stays_unchanged(is_shared):
    versions = [MappingProxyType(BASE)]
    expected = [BASE]
    for names, new in STEPS:
        versions.append(with_changes(versions[-1], names, new, is_shared=is_shared))
        kept = {name: value for name, value in expected[-1].items() if name not in names}
        expected.append(kept | new)

    for version, plain in zip(versions, expected, strict=True):
        assert dict(version.items()) == {name: version[name] for name in version} == plain
        assert sorted(version.values()) == sorted(plain.values())
        assert len(version) == len(plain)
        for name in ("t0", "t2", "new", "never"):
            assert (name in version) == (name in plain)


def test_only_a_few_changes_share_the_earlier_dict():
    assert with_changes(BASE, {"never"}, {}, is_shared=True) is BASE

    first = with_changes(BASE, {"t1"}, {"t1": -1}, is_shared=True)
    second = with_changes(first, {"new"}, {"new": 9}, is_shared=True)
    assert first.base is second.base is BASE

    assert type(with_changes(second, set("ab"), {"a": 0, "b": 0}, is_shared=True)) is dict
    assert type(with_changes(BASE, {"t1"}, {"t1": -1}, is_shared=False)) is dict
