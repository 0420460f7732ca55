"""The job for Django's ORM."""

import django
from django.apps import apps
from django.conf import settings
from django.db import transaction
from django.db.models import F
from django.db.utils import load_backend

from benchmarks.cold.job import Database


def _database_settings(database: Database) -> dict[str, object]:
    credentials = {"USER": database.user, "PASSWORD": database.password}
    if database.is_postgres:
        return {
            "ENGINE": "django.db.backends.postgresql",
            "NAME": database.name,
            "HOST": database.hosts[0],
            "PORT": database.port,
            "OPTIONS": {"sslmode": "verify-full", "sslrootcert": database.ca_cert},
            **credentials,
        }

    return {
        "ENGINE": "django_rqlite",
        "HOST": ",".join(f"{host}:{database.port}" for host in database.hosts),
        "OPTIONS": {"scheme": "https", "ca_cert": database.ca_cert},
        **credentials,
    }


class Job:
    """Runs the read in autocommit mode, and the write in `atomic()`."""

    def __init__(self, database: Database) -> None:
        settings.configure(
            DATABASES={"default": _database_settings(database)},
            INSTALLED_APPS=["benchmarks.cold"],
        )
        django.setup()

        # In a real project, any model without `db_table` imports the backend during setup.
        load_backend(settings.DATABASES["default"]["ENGINE"])

        self._accounts = apps.get_model("cold.Account").objects
        self._visits = apps.get_model("cold.Visit").objects

    def read(self) -> str:
        """Return the account's name."""
        return self._accounts.get(pk=1).name

    def write(self) -> None:
        """Add a visit, and count it in the account."""
        with transaction.atomic():
            self._visits.create(account_id=1)
            self._accounts.filter(pk=1).update(visits=F("visits") + 1)
