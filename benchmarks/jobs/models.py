"""The tables of a Django shop, and their rows."""

import hashlib
from datetime import UTC, datetime, timedelta
from typing import Any

from django.db import connection, models


def _model(title: str, **fields: Any) -> Any:
    return type(title, (models.Model,), {"__module__": __name__, **fields})


Customer = _model(
    "Customer",
    email=models.CharField(max_length=80, unique=True),
    score=models.IntegerField(),
    profile=models.JSONField(),
)
Order = _model(
    "Order",
    customer=models.ForeignKey(Customer, models.CASCADE),
    ref=models.UUIDField(unique=True),
    number=models.CharField(max_length=20),
    status=models.CharField(max_length=20),
    total=models.DecimalField(max_digits=10, decimal_places=2),
    created=models.DateTimeField(db_index=True),
    meta=models.JSONField(),
)
Line = _model(
    "Line", order=models.ForeignKey(Order, models.CASCADE), quantity=models.IntegerField()
)
Comment = _model(
    "Comment",
    reply_to=models.ForeignKey("self", models.SET_NULL, null=True),
    text=models.TextField(),
)
Price = _model(
    "Price", sku=models.CharField(max_length=20, unique=True), cents=models.IntegerField()
)
Visit = _model("Visit", page=models.TextField())
JOB_MODELS = (Customer, Order, Line, Comment, Price)


def created_at(number: int) -> datetime:
    """Return the creation time of an order."""
    return datetime(2020, 1, 1, tzinfo=UTC) + timedelta(minutes=number)


def create(rows: int) -> None:
    """Create the tables with `rows` orders. The server generates the rows, which is fastest."""
    with connection.schema_editor() as editor:
        for model in (*JOB_MODELS, Visit):
            editor.create_model(model)

    document = """('{"n": ' || i || '}')"""
    if connection.vendor == "postgresql":
        created = "timestamptz '2020-01-01Z' + i * interval '1 minute'"
        ref = "lpad(to_hex(i * 2654435761 % 4294967296), 32, '0')::uuid"
        document += "::jsonb"
    else:
        created = "datetime('2020-01-01', i || ' minutes')"
        ref = "printf('%032x', i * 2654435761 % 4294967296)"

    customers = rows * 2 // 5
    order = f"1 + i % {customers}, {ref}, 'N' || i, 'paid', i % 900 + 0.25, {created}, {document}"
    _fill(Customer, customers, f"'c' || i || '@example.org', 0, {document}")
    _fill(Order, rows, order)
    _fill(Line, rows, "i, 1 + i % 3")
    _fill(Comment, rows * 3 // 2, "CASE WHEN i % 10 = 0 THEN i - 5 END, 'Comment ' || i")
    _fill(Price, rows * 3 // 2, "'sku ' || i, i")

    with connection.cursor() as cursor:
        cursor.execute("ANALYZE")


def checksums() -> dict[str, str]:
    """Return a checksum of the rows of each table that the jobs change."""
    result = {}
    for model in JOB_MODELS:
        rows = sorted(map(repr, model.objects.values_list(*_columns(model))))
        result[model.__name__] = hashlib.sha256("\n".join(rows).encode()).hexdigest()
    return result


def _columns(model: Any) -> list[str]:
    """Return all columns except the generated key, in which either database may leave gaps."""
    return [field.column for field in model._meta.fields if not field.primary_key]


def _fill(model: Any, count: int, values: str) -> None:
    with connection.cursor() as cursor:
        cursor.execute(
            f"INSERT INTO {model._meta.db_table} ({', '.join(_columns(model))})"
            f" WITH RECURSIVE s(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM s WHERE i < {count})"
            f" SELECT {values} FROM s ORDER BY i"
        )
