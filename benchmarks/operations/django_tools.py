"""Django's management commands, schema changes and tests."""

import io
import json
import unittest

from django.db import connection, models, transaction
from django.test import TestCase

from benchmarks.operations.registry import Steps, operation, target
from benchmarks.operations.shop.data import START, command, fill
from benchmarks.operations.shop.models import Author, Book, Stamp, Tag


@operation(20)
def dj_dumpdata(size: int) -> Steps:
    fill(size)
    yield
    return len(json.loads(command("dumpdata", "shop")))


@operation(20)
def dj_loaddata(size: int) -> Steps:
    fixture = str(target.folder / "shop.json")
    fill(size)
    command("dumpdata", "shop", output=fixture)
    fill(0, authors=0)
    yield
    return command("loaddata", fixture)


@operation(3)
def dj_rolled_back_tests(size: int) -> Steps:
    fill(0)
    yield
    with transaction.atomic():
        for _ in range(size):
            with transaction.atomic():
                author = Author.objects.create(name="new")
                Book.objects.create(author=author, at=START)
                assert Book.objects.filter(author__name="new").count() == 1
                connection.check_constraints()
                transaction.set_rollback(True)


class _ShopTest(TestCase):
    @classmethod
    def setUpTestData(cls) -> None:
        cls.book = fill(50, tags=3)[0]

    def runTest(self) -> None:
        self.book.title = "new"
        self.book.save()
        self.book.tags.add(Tag.objects.get(name="t1"))
        assert Book.objects.get(tags__name="t1").title == "new"

        self.book.author.delete()
        assert Book.objects.count() == 40


@operation(3)
def dj_test_case(size: int) -> Steps:
    fill(0, authors=0)
    yield
    result = unittest.TestSuite(_ShopTest() for _ in range(size)).run(unittest.TestResult())
    assert result.wasSuccessful(), [*result.errors, *result.failures]
    return result.testsRun


@operation(200)
def dj_add_column(size: int) -> Steps:
    fill(0)
    Stamp.objects.bulk_create(Stamp(n=i, at=START) for i in range(size))
    field = models.IntegerField(null=True)
    field.set_attributes_from_name("extra")
    field.model = Stamp
    yield
    with connection.schema_editor() as editor:
        editor.add_field(Stamp, field)
    with connection.schema_editor() as editor:
        editor.remove_field(Stamp, field)


@operation(1)
def dj_migrate_nothing(size: int) -> Steps:
    yield
    for _ in range(size):
        command("migrate")


@operation(1)
def dj_makemigrations(size: int) -> Steps:
    yield
    for _ in range(size):
        command("makemigrations", dry_run=True)


@operation(1)
def dj_check(size: int) -> Steps:
    yield
    for _ in range(size):
        command("check", databases=["default"], stderr=io.StringIO())


@operation(1)
def dj_inspectdb(size: int) -> Steps:
    yield
    for _ in range(size):
        command("inspectdb", "shop_book", "auth_user")


@operation(50)
def dj_flush(size: int) -> Steps:
    fill(size)
    yield
    command("flush", interactive=False)


@operation(3)
def dj_reconnect(size: int) -> Steps:
    yield
    for _ in range(size):
        connection.close()
        Tag.objects.first()
