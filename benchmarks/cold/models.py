"""The Django models of the two tables that a job uses."""

from django.db import models


class Account(models.Model):
    """A user, with a count of their visits."""

    name = models.TextField()
    visits = models.IntegerField()

    class Meta:
        db_table = "account"


class Visit(models.Model):
    """One visit by a user."""

    account = models.ForeignKey(Account, models.CASCADE)

    class Meta:
        db_table = "visit"
