"""With the default CONN_MAX_AGE, web requests share the helper process of a `file:` database."""

import shutil
from contextlib import closing
from unittest import mock

from django.db.utils import ConnectionHandler

from rqlite_embedded import helper


def test_requests_share_one_helper_and_each_leaves_a_complete_file(tmp_path) -> None:
    target = f"file:{tmp_path / 'app.db'}"
    handler = ConnectionHandler({"default": {"ENGINE": "django_rqlite", "NAME": target}})

    with (
        mock.patch.object(helper, "_spawn", wraps=helper._spawn) as spawn,
        closing(handler["default"]) as connection,
    ):
        for number in range(3):
            with connection.cursor() as cursor:
                cursor.execute(f"CREATE TABLE visit_{number} (day)")
            connection.close_if_unusable_or_obsolete()
            assert connection.connection is None
            assert not (tmp_path / "app.db-wal").exists()

        assert spawn.call_count == 1


def test_backup_can_be_copied_over_the_file_between_requests(tmp_path) -> None:
    settings = {"ENGINE": "django_rqlite", "NAME": tmp_path / "app.db"}

    def request(sql):
        with connection.cursor() as cursor:
            cursor.execute(sql)
            rows = cursor.fetchall() if cursor.description else None
        connection.close_if_unusable_or_obsolete()
        return rows

    with closing(ConnectionHandler({"default": settings})["default"]) as connection:
        request("CREATE TABLE note AS SELECT 'saved' AS body")
        shutil.copy(tmp_path / "app.db", tmp_path / "backup.db")
        request("UPDATE note SET body = 'mistake'")
        assert request("SELECT body FROM note") == [("mistake",)]

        shutil.copy(tmp_path / "backup.db", tmp_path / "app.db")
        assert request("SELECT body FROM note") == [("saved",)]
        request("INSERT INTO note VALUES ('new')")
        assert request("SELECT body FROM note") == [("saved",), ("new",)]


def test_persistent_connection_releases_its_file_when_it_closes(tmp_path) -> None:
    settings = {"ENGINE": "django_rqlite", "NAME": tmp_path / "app.db", "CONN_MAX_AGE": None}

    with closing(ConnectionHandler({"default": settings})["default"]) as connection:
        connection.cursor().execute("CREATE TABLE visit (day)")
        connection.close_if_unusable_or_obsolete()
        assert (tmp_path / "app.db-wal").exists()

    assert not (tmp_path / "app.db-wal").exists()
