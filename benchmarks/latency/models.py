"""The Django models of a small shop."""

from django.db import models


class Item(models.Model):
    """A product for sale."""

    price = models.IntegerField()
    stock = models.PositiveIntegerField()


class Cart(models.Model):
    """A user's order."""

    user = models.ForeignKey("auth.User", models.CASCADE)
    note = models.CharField(max_length=50)


class Line(models.Model):
    """An item in a cart."""

    cart = models.ForeignKey(Cart, models.CASCADE)
    item = models.ForeignKey(Item, models.CASCADE)
    quantity = models.IntegerField()
