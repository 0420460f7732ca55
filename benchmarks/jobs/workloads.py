"""The jobs. Import this module after `django.setup()`.

Each job takes the initial number of orders, and returns a description of its work. The jobs run in
order on one database. None overwrites another's changes, so one final comparison checks them all.
"""

from decimal import Decimal
from uuid import NAMESPACE_OID, uuid5

from django.db import transaction

from benchmarks.jobs.models import Comment, Customer, Line, Order, Price, created_at


def delete_orders(rows: int) -> str:
    """Delete the oldest orders, with a cascade."""
    _, deleted = Order.objects.filter(created__lte=created_at(rows // 20)).delete()
    return f"`delete()` {deleted['jobs.Order']:,} orders with their lines"


def delete_comments(rows: int) -> str:
    """Delete rows from a table that references itself."""
    deleted, _ = Comment.objects.filter(pk__lte=rows // 20).delete()
    return f"`delete()` {deleted:,} threaded comments"


def update_by_list(rows: int) -> str:
    """Update orders by a column without an index."""
    numbers = [f"N{rows - n * 5}" for n in range(50)]
    with transaction.atomic():
        updated = Order.objects.filter(number__in=numbers).update(total=0)
    return f"`update()` {updated} orders by a list of unindexed values"


def mark_and_update(rows: int) -> str:
    """Update every order, and then some of them again."""
    with transaction.atomic():
        marked = Order.objects.update(status="missing")
        found = sum(Order.objects.filter(pk=rows - n * 7).update(status="found") for n in range(50))
    return f"`update()` all {marked:,} orders, then {found} of them by key"


def update_or_create(rows: int) -> str:
    """Import customers one by one. Half of them exist."""
    count = rows // 100
    with transaction.atomic():
        for n in range(1, count + 1):
            email = f"c{n}@example.org" if n % 2 else f"new{n}@example.org"
            Customer.objects.update_or_create(
                email=email, defaults={"score": n, "profile": {"n": n}}
            )
    return f"`update_or_create()` {count:,} customers"


def create_orders(rows: int) -> str:
    """Import rows with seven columns and a generated key."""
    orders = [
        Order(
            customer_id=1 + n - rows,
            ref=uuid5(NAMESPACE_OID, str(n)),
            number=f"M{n}",
            status="new",
            total=Decimal(n % 900) / 4,
            created=created_at(n),
            meta={"n": n},
        )
        for n in range(rows, rows + rows // 5)
    ]
    Order.objects.bulk_create(orders, batch_size=1000)
    return f"`bulk_create()` {len(orders):,} orders"


def rebuild_lines(rows: int) -> str:
    """Replace a part of a table."""
    first = rows - rows // 5 + 1
    lines = [Line(order_id=n, quantity=n) for n in range(first, rows + 1)]

    with transaction.atomic():
        deleted, _ = Line.objects.filter(order_id__gte=first).delete()
        Line.objects.bulk_create(lines, batch_size=1000)
    return f"`delete()` {deleted:,} lines, then `bulk_create()` as many"


def refresh_prices(rows: int) -> str:
    """Empty a table, and insert some of its unique values again."""
    prices = [Price(sku=f"sku {n}", cents=n + 1) for n in range(rows // 5)]

    with transaction.atomic():
        deleted, _ = Price.objects.all().delete()
        Price.objects.bulk_create(prices, batch_size=1000)
    return f"`delete()` all {deleted:,} prices, then `bulk_create()` {len(prices):,}"
