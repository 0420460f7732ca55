"""Models and tables that exist for only one test."""

from typing import Any

from django.apps.registry import Apps
from django.db import models


def model(apps: Apps, name: str, /, **fields: Any) -> Any:
    meta = type("Meta", (), {"app_label": "shop", "apps": apps})
    return type(name, (models.Model,), {"__module__": "shop", "Meta": meta, **fields})


def create(database: Any, *tables: Any) -> None:
    with database.schema_editor() as editor:
        for table in tables:
            editor.create_model(table)
