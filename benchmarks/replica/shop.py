"""A small Django shop.

Import this module after `django.setup()`. Each function takes a database alias.
"""

from typing import Any

from django.db import connections, models, transaction


def _model(title: str, **fields: Any) -> Any:
    meta = type("Meta", (), {"app_label": "shop"})
    return type(title, (models.Model,), {"__module__": __name__, "Meta": meta, **fields})


User = _model(
    "User",
    name=models.CharField(max_length=50, unique=True),
    joined=models.DateTimeField(auto_now_add=True),
)
Product = _model(
    "Product",
    name=models.CharField(max_length=50),
    price=models.IntegerField(),
    stock=models.PositiveIntegerField(),
)
Order = _model("Order", user=models.ForeignKey(User, models.CASCADE))
Line = _model(
    "Line",
    order=models.ForeignKey(Order, models.CASCADE),
    product=models.ForeignKey(Product, models.CASCADE),
)


def create(alias: str) -> None:
    """Create and populate the tables."""
    with connections[alias].schema_editor() as editor:
        for model in (User, Product, Order, Line):
            editor.create_model(model)
    User.objects.using(alias).bulk_create(User(name=f"u{n}") for n in range(50))
    Product.objects.using(alias).bulk_create(
        Product(name=f"p{n}", price=n, stock=10**6) for n in range(200)
    )
    checkout(alias)


def page(alias: str) -> list[Any]:
    """Run a page's 20 queries (key lookups, joins, a search, aggregates) and return the results."""
    users, products, orders, lines = (
        model.objects.using(alias) for model in (User, Product, Order, Line)
    )
    user = users.get(name="u0")
    return [
        *(products.get(pk=n) for n in range(1, 10)),
        list(orders.filter(user=user).order_by("-id")[:5]),
        list(lines.filter(order=1).select_related("product")),
        list(products.filter(pk__in=[1, 2, 3])),
        list(products.order_by("-id")[:10]),
        list(products.order_by("price")[:10]),
        list(products.filter(name__icontains="p1")[:10]),
        list(lines.values("product").annotate(n=models.Count("id"))),
        products.aggregate(models.Max("price")),
        products.filter(stock__gt=0).exists(),
        orders.filter(user=user).count(),
    ]


def checkout(alias: str) -> None:
    """Create an order with three line items in one transaction."""
    products = Product.objects.using(alias)
    with transaction.atomic(using=alias):
        user = User.objects.using(alias).get(pk=1)
        product = products.get(pk=3)
        order = Order.objects.using(alias).create(user=user)
        for _ in range(3):
            Line.objects.using(alias).create(order=order, product=product)
        products.filter(pk=3).update(stock=models.F("stock") - 1)
