"""Helpers to create synchronous and asyncio engines."""

import asyncio
from collections.abc import Callable
from typing import Any

import pytest
from sqlalchemy import Engine, create_engine
from sqlalchemy.ext.asyncio import create_async_engine
from sqlalchemy.util import greenlet_spawn

MakeEngine = Callable[..., Engine]

both_engines = pytest.mark.parametrize("create", [create_engine, create_async_engine])


def with_engine(create: Any, url: str, use: Callable[[Engine], object], **options: Any) -> None:
    """Call `use` with a synchronous or asyncio `sqlite+rqlite://` engine for an HTTP URL."""
    engine = create(url.replace("http", "sqlite+rqlite", 1), **options)

    def run(engine: Engine) -> None:
        try:
            use(engine)
        finally:
            engine.dispose()

    if isinstance(engine, Engine):
        run(engine)
    else:
        asyncio.run(greenlet_spawn(run, engine.sync_engine))
