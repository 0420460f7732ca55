"""Queries with Django's ORM."""

from datetime import date

from django.core.paginator import Paginator
from django.db.models import Avg, Case, Count, F, StdDev, Sum, Value, When, Window
from django.db.models.functions import ExtractHour, ExtractWeekDay, Rank, TruncMonth

from benchmarks.operations.registry import Steps, operation
from benchmarks.operations.shop.data import START, fill
from benchmarks.operations.shop.models import Author, Book


@operation(30)
def dj_case_when(size: int) -> Steps:
    fill(size)
    yield
    place = Case(*[When(title=f"b{i}", then=i) for i in range(size)])
    return len(Book.objects.annotate(c=place).order_by("c"))


@operation(200)
def dj_window(size: int) -> Steps:
    fill(size)
    yield
    rank = Window(Rank(), partition_by="author", order_by="at")
    return len(Book.objects.annotate(r=rank).values_list("r"))


@operation(500)
def dj_trunc_month(size: int) -> Steps:
    fill(size)
    yield
    return len(Book.objects.values(d=TruncMonth("at")).annotate(s=Sum("price")))


@operation(500)
def dj_date_filter(size: int) -> Steps:
    fill(size)
    yield
    return Book.objects.filter(at__date=date(2024, 1, 5)).count()


@operation(500)
def dj_week_day(size: int) -> Steps:
    fill(size)
    yield
    hours = Book.objects.values(d=ExtractWeekDay("at"), h=ExtractHour("at"))
    return len(hours.annotate(c=Count("*")))


@operation(500)
def dj_duration(size: int) -> Steps:
    fill(size)
    yield
    return Book.objects.aggregate(a=Avg(Value(START) - F("at")))["a"].days


@operation(500)
def dj_regex(size: int) -> Steps:
    fill(size)
    yield
    return Book.objects.filter(title__regex="^b1.$").count()


@operation(500)
def dj_stddev(size: int) -> Steps:
    fill(size)
    yield
    return round(Book.objects.aggregate(s=StdDev("n"))["s"], 3)


@operation(500)
def dj_json_filter(size: int) -> Steps:
    fill(size)
    yield
    return Book.objects.filter(data__k__gt=5, data__s="x").count()


@operation(200)
def dj_prefetch(size: int) -> Steps:
    fill(size, authors=size // 4)
    yield
    return len(Author.objects.prefetch_related("book_set__tags"))


@operation(500)
def dj_iterator(size: int) -> Steps:
    fill(size)
    yield
    return sum(book.n for book in Book.objects.iterator(200))


@operation(100)
def dj_paginate(size: int) -> Steps:
    fill(size)
    yield
    pages = Paginator(Book.objects.select_related("author").order_by("-at"), 20)
    return [book.author.name for page in pages for book in page]


@operation(200)
def dj_in_bulk(size: int) -> Steps:
    fill(0, authors=size)
    yield
    return len(Author.objects.in_bulk([f"a{2 * i}" for i in range(size)], field_name="name"))
