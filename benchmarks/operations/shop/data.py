"""Fill the shop's tables, and run management commands."""

import io
from datetime import UTC, datetime, timedelta

from django.core.management import call_command
from django.db import connection

from benchmarks.operations.shop.models import Author, Book, Tag

START = datetime(2024, 1, 1, tzinfo=UTC)


def fill(books: int, authors: int = 5, tags: int = 0) -> list[Book]:
    """Replace the rows of all the shop's tables, and return the new books."""
    with connection.cursor() as cursor:
        for table in ("book_tags", "book", "author", "tag", "stamp", "keyed", "ordered"):
            cursor.execute(f"DELETE FROM shop_{table}")

    writers = Author.objects.bulk_create(Author(name=f"a{i}") for i in range(authors))
    Tag.objects.bulk_create(Tag(name=f"t{i}") for i in range(tags))
    return Book.objects.bulk_create(
        Book(
            author=writers[i % authors],
            title=f"b{i}",
            n=i % 7,
            at=START + timedelta(hours=7 * i),
            data={"k": i, "s": "x"},
        )
        for i in range(books)
    )


def command(*arguments: str, **options: object) -> str:
    """Run a management command, and return its output."""
    output = io.StringIO()
    call_command(*arguments, stdout=output, **options)
    return output.getvalue()
