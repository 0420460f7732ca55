"""A pytest plugin that makes each pytest-xdist worker start collecting in a different directory.

Every worker imports every test module. In a fresh clone, most of that time goes to rewriting
assertions. Workers that go in the same order each rewrite every module, whereas staggered workers
find most modules in the bytecode cache.
"""

from __future__ import annotations

from collections.abc import Generator

import pytest


@pytest.hookimpl(tryfirst=True)
def pytest_collection(session: pytest.Session) -> None:
    config = session.config
    if not hasattr(config, "workerinput") or config.args_source != config.ArgsSource.TESTPATHS:
        return

    number = int(config.workerinput["workerid"].removeprefix("gw"))
    start = number * len(config.args) // config.workerinput["workercount"]
    config.args = config.args[start:] + config.args[:start]


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_collection_modifyitems(
    config: pytest.Config, items: list[pytest.Item]
) -> Generator[None, None, None]:
    """Restore the order of `testpaths`, because all workers must report the same list."""
    if config.args_source == config.ArgsSource.TESTPATHS:
        prefixes = [f"{path}/" for path in config.getini("testpaths")]
        items.sort(key=lambda item: _position(item, prefixes))
    return (yield)


def _position(item: pytest.Item, prefixes: list[str]) -> int:
    return next(index for index, prefix in enumerate(prefixes) if item.nodeid.startswith(prefix))
