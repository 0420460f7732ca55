"""Point Django at a database, and create the project's tables."""

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from django.apps import apps
from django.db import connections


def use(alias: str, name: str, **options: Any) -> Any:
    """Point `alias` at the database `name` in all threads, and return its connection."""
    connection = connections[alias]
    connection.close()
    connection.settings_dict.update(NAME=name, OPTIONS=options)
    return connection


@contextmanager
def django_at(url: str, **options: Any) -> Iterator[Any]:
    """Point the default database at `url` for the duration of the block, and yield its connection."""
    try:
        yield use("default", url, **options)
    finally:
        use("default", ":memory:")


def make_tables(connection: Any, *models: Any) -> None:
    """Create the tables of these models, by default those of the `shop` app."""
    with connection.schema_editor() as editor:
        for model in models or apps.get_app_config("shop").get_models():
            editor.create_model(model)
