"""Writes with Django's ORM."""

from contextlib import suppress
from datetime import timedelta
from decimal import Decimal

from django.db import IntegrityError
from django.db.models import Count, F, Func, Max, OuterRef, Subquery, Value
from django.db.transaction import atomic

from benchmarks.operations.registry import Steps, operation, target
from benchmarks.operations.shop.data import START, fill
from benchmarks.operations.shop.models import Author, Book, Keyed, Ordered, Stamp, Tag


def _changed_books(size: int) -> list[Book]:
    books = fill(size)
    for book in books:
        book.data = {"z": book.n}
        book.n += 1
        book.title += "x"
        book.price = Decimal("2.5")
    return books


def _upsert_authors(size: int) -> int:
    authors = [Author(name=f"a{i}", n=i) for i in range(size)]
    return len(
        Author.objects.bulk_create(
            authors, update_conflicts=True, unique_fields=["name"], update_fields=["n"]
        )
    )


@operation(5)
def dj_m2m_add(size: int) -> Steps:
    books = fill(size, tags=3)
    tags = list(Tag.objects.all())
    yield
    for book in books:
        book.tags.add(*tags)


@operation(5)
def dj_m2m_set_atomic(size: int) -> Steps:
    books = fill(size, tags=6)
    tags = list(Tag.objects.all())
    link = Book.tags.through
    link.objects.bulk_create(link(book=book, tag=tag) for book in books for tag in tags[:3])
    yield
    with atomic():
        for book in books:
            book.tags.set(tags[2:])


@operation(200)
def dj_m2m_set_large(size: int) -> Steps:
    [book] = fill(1, tags=size)
    tags = list(Tag.objects.all())
    book.tags.add(*tags[: size // 2])
    yield
    book.tags.set(tags[size // 4 :])


@operation(100)
def dj_bulk_update(size: int) -> Steps:
    books = _changed_books(size)
    yield
    return Book.objects.bulk_update(books, ["n", "title", "price"])


@operation(50)
def dj_bulk_update_json(size: int) -> Steps:
    books = _changed_books(size)
    yield
    return Book.objects.bulk_update(books, ["data", "at"])


@operation(200)
def dj_bulk_db_default(size: int) -> Steps:
    fill(0)
    yield
    return len(Stamp.objects.bulk_create(Stamp(n=i) for i in range(size)))


@operation(200)
def dj_bulk_some_default(size: int) -> Steps:
    fill(0)
    yield
    stamps = (Stamp(n=i, at=START) if i % 3 else Stamp(n=i) for i in range(size))
    return len(Stamp.objects.bulk_create(stamps))


@operation(100)
def dj_bulk_uuid(size: int) -> Steps:
    fill(0)
    yield
    return len(Keyed.objects.bulk_create(Keyed(n=i) for i in range(size)))


@operation(100)
def dj_bulk_uuid7(size: int) -> Steps:
    fill(0)
    yield
    rows = Ordered.objects.bulk_create(Ordered(n=i) for i in range(size))
    return len({row.key for row in rows})


@operation(200)
def dj_upsert(size: int) -> Steps:
    fill(0, authors=size // 2)
    yield
    return _upsert_authors(size)


@operation(200)
def dj_upsert_atomic(size: int) -> Steps:
    fill(0, authors=size // 2)
    yield
    with atomic():
        return _upsert_authors(size)


@operation(200)
def dj_ignore_atomic(size: int) -> Steps:
    fill(0, authors=size // 2)
    yield
    with atomic():
        authors = [Author(name=f"a{i}") for i in range(size)]
        return len(Author.objects.bulk_create(authors, ignore_conflicts=True))


@operation(10)
def dj_create_defaults_atomic(size: int) -> Steps:
    fill(0)
    yield
    with atomic():
        for i in range(size):
            Stamp.objects.create(n=i)


@operation(10)
def dj_create_uuid_atomic(size: int) -> Steps:
    fill(0)
    yield
    with atomic():
        for i in range(size):
            Keyed.objects.create(n=i)


@operation(500)
def dj_shift_dates(size: int) -> Steps:
    fill(size)
    yield
    return Book.objects.update(at=F("at") + timedelta(days=1))


@operation(10)
def dj_json_save_atomic(size: int) -> Steps:
    books = _changed_books(size)
    yield
    with atomic():
        for book in books:
            book.save()


@operation(10)
def dj_get_or_create(size: int) -> Steps:
    fill(0, authors=size // 2)
    yield
    return [Author.objects.get_or_create(name=f"a{i}")[1] for i in range(size)]


@operation(5)
def dj_update_or_create(size: int) -> Steps:
    fill(0, authors=size // 2)
    yield
    for i in range(size):
        Author.objects.update_or_create(name=f"a{i}", defaults={"n": 1})


@operation(5)
def dj_iexact_atomic(size: int) -> Steps:
    fill(0, authors=500)
    yield
    with atomic():
        for i in range(size):
            Author.objects.get_or_create(name__iexact=f"Z{i}", defaults={"name": f"z{i}"})


@operation(5)
def dj_next_number_atomic(size: int) -> Steps:
    author = fill(1000, authors=1)[0].author
    yield
    with atomic():
        for _ in range(size):
            last = author.book_set.aggregate(x=Max("n"))["x"]
            Book.objects.create(author=author, at=START, n=last + 1)
    return last


@operation(500)
def dj_update_count_atomic(size: int) -> Steps:
    fill(size)
    yield
    with atomic():
        return Book.objects.filter(n__lt=4).update(n=9), Book.objects.filter(n=9).count()


@operation(50)
def dj_update_subquery_atomic(size: int) -> Steps:
    fill(5 * size, authors=size)
    yield
    with atomic():
        by_author = Book.objects.filter(author=OuterRef("pk")).values("author")
        return Author.objects.update(n=Subquery(by_author.annotate(c=Count("*")).values("c")))


@operation(3)
def dj_delete_each(size: int) -> Steps:
    fill(3 * size, authors=size)
    authors = list(Author.objects.all())
    yield
    return [author.delete() for author in authors]


@operation(200)
def dj_json_key_atomic(size: int) -> Steps:
    fill(size)
    if target.is_postgres:
        changed = Func("data", Value("{s}"), Value('"y"'), function="jsonb_set")
    else:
        changed = Func("data", Value("$.s"), Value("y"), function="json_set")
    changed.output_field = Book._meta.get_field("data")
    yield
    with atomic():
        Book.objects.filter(data__k__gt=5).update(data=changed)
        return Book.objects.filter(data__s="y").count()


@operation(3)
def dj_select_for_update(size: int) -> Steps:
    books = fill(size)
    yield
    for book in books:
        with atomic():
            locked = Book.objects.select_for_update().get(pk=book.pk)
            locked.n += 1
            locked.save(update_fields=["n"])


@operation(10)
def dj_savepoints_atomic(size: int) -> Steps:
    fill(0, authors=size // 2)
    yield
    with atomic():
        for i in range(size):
            with suppress(IntegrityError), atomic():
                Author.objects.create(name=f"a{i}")
    return Author.objects.count()


@operation(10)
def dj_full_clean_atomic(size: int) -> Steps:
    fill(0, authors=500)
    yield
    with atomic():
        for i in range(size):
            author = Author(name=f"new {i}")
            author.full_clean()
            author.save()
