"""In Django's TestCase, new rows get SQLite's primary keys."""

import subprocess
import sys
import unittest
from contextlib import suppress
from typing import Any

import pytest
from django import test
from django.db import IntegrityError, transaction

from tests import ROOT
from tests.support.django_project.shop.models import Customer


def create(name: str) -> int:
    return int(Customer.objects.create(name=name).pk)


def run_three_times(case: type[unittest.TestCase]) -> None:
    result = unittest.TestSuite(case() for _ in range(3)).run(unittest.TestResult())
    assert (result.testsRun, result.errors, result.failures) == (3, [], [])


def test_each_rollback_frees_the_keys(shop: Any) -> None:
    class Case(test.TestCase):
        @classmethod
        def setUpTestData(cls) -> None:
            assert [create("Ada"), create("Bob")] == [1, 2]

        def runTest(self) -> None:
            assert create("Cy") == 3
            with suppress(IntegrityError), transaction.atomic():
                assert create("Di") == 4
                create("Ada")
            rows = Customer.objects.bulk_create([Customer(name="Ed"), Customer(name="Flo")])
            assert [row.pk for row in rows] == [4, 5]
            rows[1].delete()
            assert create("Gus") == 6  # AUTOINCREMENT
            Customer.objects.create(pk=50, name="Hal")
            assert create("Ida") == 51

    run_three_times(Case)
    run_three_times(Case)
    # Ordinary transactions reserve their keys again, so that concurrent INSERTs do not conflict.
    with transaction.atomic():
        assert create("Ada") == 1
        transaction.set_rollback(True)
    assert create("Ada") > 1


def test_the_first_insert_does_not_replay_the_fixture(
    shop: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    class Case(test.TestCase):
        @classmethod
        def setUpTestData(cls) -> None:
            create("Ada")

        def runTest(self) -> None:
            with monkeypatch.context() as patch:
                patch.setattr(
                    "pyrqlite._transaction.after_writes.dry_run_in",
                    lambda *_, **__: self.fail("a dry run"),
                )
                assert create("Bob") == 2

    run_three_times(Case)


INITIAL_DATA = """
import django
from django.conf import settings
settings.configure(
    DATABASES={"default": {"ENGINE": "django_rqlite", "NAME": ":memory:"}},
    INSTALLED_APPS=["tests.support.django_project.shop"],
)
django.setup()
from django.db import connection, transaction
from django.db.models.signals import post_migrate
from tests.support.django_project.shop.models import Customer

@transaction.atomic
def load(**_):
    for name in "abcd":
        Customer.objects.create(name=name)

post_migrate.connect(load)
connection.creation.create_test_db(verbosity=0)
print(Customer.objects.create(name="e").pk)
"""


def test_initial_data_leaves_no_gap() -> None:
    command = [sys.executable, "-c", INITIAL_DATA]
    assert int(subprocess.check_output(command, cwd=ROOT, timeout=120)) == 5


def test_key_from_a_trigger_is_final(shop: Any) -> None:
    shop.cursor().execute(
        "CREATE TRIGGER identify AFTER INSERT ON shop_customer BEGIN"
        " UPDATE shop_customer SET name = hex(randomblob(8)) WHERE id = new.id; END"
    )

    class Case(test.TestCase):
        def runTest(self) -> None:
            customer = Customer.objects.get(pk=create("Ada"))
            assert Customer.objects.get(name=customer.name) == customer

    run_three_times(Case)
