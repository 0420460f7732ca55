"""Accounts, the transfers between them, and a large table to stream."""

from django.db import models


class Account(models.Model):
    balance = models.IntegerField()


class Transfer(models.Model):
    # Not unique, so that a transfer applied twice can be detected.
    token = models.CharField(max_length=40, db_index=True)
    source = models.ForeignKey(Account, models.PROTECT, related_name="+")
    target = models.ForeignKey(Account, models.PROTECT, related_name="+")
    amount = models.PositiveIntegerField()


class Letter(models.Model):
    text = models.TextField()
