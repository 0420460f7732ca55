"""The `shift` argument of UUID7 is refused, as on SQLite, rather than ignored."""

from contextlib import closing
from datetime import timedelta

import django
import pytest
from django.apps.registry import Apps
from django.db import NotSupportedError, models
from django.db.models import functions

from tests.integration.django.migrating import model
from tests.support.django_project.databases import make_tables, use
from tests.support.servers import RunningServer

pytestmark = pytest.mark.skipif(django.VERSION < (6, 1), reason="needs Django 6.1")


def test_shift_is_refused(server: RunningServer) -> None:
    with closing(use("default", server.url)) as database:
        token = model(Apps(), "Token", key=models.UUIDField())
        make_tables(database, token)

        with pytest.raises(NotSupportedError, match="shift argument"):
            token.objects.create(key=functions.UUID7(timedelta(days=-1)))

        assert not token.objects.exists()
