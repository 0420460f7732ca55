"""Choose django-dbbackup's connector for this backend.

For an unknown backend, that package uses `dumpdata` and `loaddata`, which cut microseconds and keep
the rows that were added after the backup.
"""

from django.conf import settings

_CONNECTOR = "django_rqlite.backup_connector.RqliteConnector"


def register_backup_connector(engine: str) -> None:
    """Make our connector the default for `engine`, if the project uses django-dbbackup."""
    if not any(app.partition(".")[0] == "dbbackup" for app in settings.INSTALLED_APPS):
        return

    from dbbackup.db.base import CONNECTOR_MAPPING

    # The mapping already has the project's own choices.
    CONNECTOR_MAPPING.setdefault(engine, _CONNECTOR)
