"""Models for a bank. The newer schema is used if a file named "version" exists."""

import os
from pathlib import Path

from tortoise import Model, fields

IS_NEW = Path("version").exists()
CONFIG = {
    "connections": {"default": os.environ["DATABASE"]},
    "apps": {"models": {"models": ["models", "aerich.models"]}},
}


class Customer(Model):
    id = fields.UUIDField(primary_key=True)
    name = fields.CharField(50, unique=True)
    data = fields.JSONField(default=dict)
    since = fields.DatetimeField(null=True)
    if IS_NEW:
        city = fields.CharField(50, default="Bern", db_index=True)


class Account(Model):
    customer = fields.ForeignKeyField("models.Customer", "accounts", on_delete=fields.CASCADE)
    balance = fields.IntField(default=100)
    rate = fields.DecimalField(5, 2, default="1.25")
    if IS_NEW:
        labels = fields.ManyToManyField("models.Label")


if IS_NEW:

    class Label(Model):
        text = fields.TextField()
