"""A pytest plugin that makes each pytest-xdist worker start collecting in a different directory.

Every worker imports every test module. In a fresh clone, most of that time goes to rewriting
assertions. Workers that go in the same order each rewrite every module, whereas staggered workers
find most modules in the bytecode cache.
"""

from collections.abc import Generator

import pytest

_ORIGINAL_PATHS = pytest.StashKey[list[str]]()


@pytest.hookimpl(tryfirst=True)
def pytest_collection(session: pytest.Session) -> None:
    config = session.config
    if not hasattr(config, "workerinput") or config.args_source != config.ArgsSource.TESTPATHS:
        return

    config.stash[_ORIGINAL_PATHS] = config.args
    number = int(config.workerinput["workerid"].removeprefix("gw"))
    start = number * len(config.args) // config.workerinput["workercount"]
    config.args = config.args[start:] + config.args[:start]


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_collection_modifyitems(
    config: pytest.Config, items: list[pytest.Item]
) -> Generator[None]:
    """Restore the order of the paths, because all workers must report the same list."""
    if paths := config.stash.get(_ORIGINAL_PATHS, None):
        items.sort(key=lambda item: _position(item, paths))
    return (yield)


def _position(item: pytest.Item, paths: list[str]) -> int:
    """Return the index of the directory, file or test ID that selected `item`."""
    names = {node.nodeid.partition("[")[0] for node in item.listchain()}
    return next(index for index, path in enumerate(paths) if path in names)
