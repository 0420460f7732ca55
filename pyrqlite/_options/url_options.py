"""Merge the options in a connection's URL with its keyword arguments."""

import dataclasses
from collections.abc import Collection
from typing import Any

from pyrqlite._options.spellings import translate
from pyrqlite._options.targets import split_embedded, split_query, split_url
from pyrqlite._options.values import normalize_level, parse_option
from pyrqlite.errors import InterfaceError


def merge_url(options: Any, keywords: Collection[str]) -> Any:
    """Return a copy of the dataclass `options` that also has the options in its `target`."""
    from_url = _from_target(options.target, options)
    target = from_url.pop("target", None)
    for option in dataclasses.fields(options):
        name = option.name
        value = getattr(options, name)
        is_given = value != option.default or (name in keywords and value is not None)
        url_value = from_url.get(name, value)
        if is_given and _normalize(name, url_value) != _normalize(name, value):
            raise InterfaceError(
                f"{name} has different values in the URL and in the keyword argument: set only "
                "one of them"
            )

    merged = dataclasses.replace(options, target=target, **from_url)
    is_manual = merged.autocommit == 0 and ("autocommit" in keywords or "autocommit" in from_url)
    level = normalize_level(merged.isolation_level)
    if is_manual and level == "AUTOCOMMIT" and from_url.keys() & {"autocommit", "isolation_level"}:
        raise InterfaceError(
            "autocommit=False contradicts isolation_level=AUTOCOMMIT: set only one of them"
        )
    return merged


def _from_target(target: str, options: Any) -> dict[str, Any]:
    """Return the options that a target sets. They include `target` for an embedded database."""
    target, texts = translate(target, is_secure=options.is_secure)

    found: dict[str, Any] = {}
    if target.startswith((":memory:", "file:")):
        found["target"], foreign_keys = split_embedded(target)
        texts.setdefault("foreign_keys", foreign_keys)
    else:
        address, query = split_url(target)
        found.update(address)
        texts.update(split_query(query))

    for key, text in texts.items():
        value = parse_option(options.__dataclass_fields__, key, text)
        if text:
            found[key] = value
    return found


def _normalize(name: str, value: Any) -> Any:
    """Normalize an option for comparison, so that `read_committed` equals `READ COMMITTED`."""
    if name == "isolation_level":
        return normalize_level(value)
    return value
