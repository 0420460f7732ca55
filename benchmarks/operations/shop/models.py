"""A small catalog, and three models whose defaults come from the database."""

from django.db import connection, models
from django.db.models.functions import UUID4, UUID7, Now


class Tag(models.Model):
    name = models.CharField(max_length=50, unique=True)


class Author(models.Model):
    name = models.CharField(max_length=50, unique=True)
    n = models.IntegerField(default=0)


class Book(models.Model):
    author = models.ForeignKey(Author, models.CASCADE)
    title = models.CharField(max_length=99)
    n = models.IntegerField(default=0)
    price = models.DecimalField(max_digits=9, decimal_places=2, default=1)
    at = models.DateTimeField()
    data = models.JSONField(default=dict, blank=True)
    tags = models.ManyToManyField(Tag, blank=True)


class Stamp(models.Model):
    n = models.IntegerField()
    at = models.DateTimeField(db_default=Now())
    state = models.CharField(max_length=9, db_default="new")
    twice = models.GeneratedField(
        expression=models.F("n") * 2, output_field=models.IntegerField(), db_persist=True
    )


class Keyed(models.Model):
    key = models.UUIDField(db_default=UUID4())
    n = models.IntegerField()


class Ordered(models.Model):
    # PostgreSQL has UUID7() only from version 18.
    key = models.UUIDField(db_default=UUID4() if connection.vendor == "postgresql" else UUID7())
    n = models.IntegerField()
