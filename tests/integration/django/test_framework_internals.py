"""Check the assumptions about Django's `migrate` command that tests/FRAMEWORKS.md lists."""

from contextlib import closing
from functools import partial
from typing import Any
from unittest import mock

import pytest
from django.core.management import call_command
from django.db import OperationalError
from django.db.migrations.executor import MigrationExecutor
from django.db.migrations.recorder import MigrationRecorder

import pyrqlite
from django_rqlite import migrate_command
from tests.support.django_project.databases import use


def test_migrate_holds_the_lock(shop: Any, url: str, monkeypatch: pytest.MonkeyPatch) -> None:
    class Checked(Exception):
        pass

    def check_lock(*args: object, **kwargs: object) -> None:
        other = pyrqlite.connect(url, autocommit=False, lock_timeout=0)
        with closing(other), pytest.raises(pyrqlite.OperationalError, match="lock"):
            other.lock(migrate_command.LOCK_NAME)
        raise Checked

    monkeypatch.setattr(MigrationExecutor, "migrate", check_lock)
    with pytest.raises(Checked):
        call_command("migrate", "sessions", verbosity=0)


def test_migrate_with_nothing_to_do_works_on_a_read_only_alias(shop: Any, url: str) -> None:
    call_command("migrate", "sessions", verbosity=0)
    use("default", url, init_command="PRAGMA query_only = ON")

    # The signal's handlers would create permissions.
    with mock.patch("django.core.management.commands.migrate.emit_post_migrate_signal") as finished:
        call_command("migrate", "sessions", verbosity=0)
    finished.assert_called_once()


def test_duplicate_migration_record_is_detected(shop: Any) -> None:
    recorder = MigrationRecorder(shop)
    recorder.record_applied("shop", "0001_initial")
    wrapper = partial(migrate_command._record_once, set())
    with shop.execute_wrapper(wrapper), pytest.raises(OperationalError, match="0001_initial"):
        recorder.record_applied("shop", "0001_initial")
