"""Everyday Django and SQLAlchemy operations on the multi-tenant schema."""

import operator
from collections.abc import Callable
from functools import reduce
from uuid import UUID

from django.db.models import Count, Exists, F, Max, OuterRef, Q, Subquery, Sum
from django.db.models.functions import Lower
from sqlalchemy import delete, func, orm, select, tuple_, update

from tests.integration.driver.costs.tenants import (
    Line,
    Note,
    Operation,
    Sale,
    Stock,
    lines,
    mapped,
    notes,
    orgs,
    sale_query,
    sales,
    session,
    stocks,
    tags,
    tokens,
    users,
    with_lines,
)


def change_the_main_row(keys: list[int]) -> None:
    tokens.filter(org=1, is_main=True).update(is_main=False)
    tokens.filter(pk=UUID(int=4)).update(is_main=True)


def delete_the_newest_and_add(keys: list[int]) -> None:
    session.delete(session.get(mapped.part, 9000))
    session.flush()
    session.add(mapped.part(box_id=150))


def replace_the_newest_children(keys: list[int]) -> None:
    session.execute(delete(mapped.part).where(mapped.part.box_id == 150))
    session.add(mapped.part(box_id=150))


def flush(keys: list[int]) -> None:
    for sale in sale_query(mapped.sale.id.in_(keys)):
        sale.n = sale.id


WRITES: dict[str, Operation] = {
    "create": lambda _: sales.create(user_id=4, slug="x", state="new", at=5),
    "save": lambda _: sales.get(pk=7).save(),
    "update by key": lambda _: sales.filter(pk=7).update(n=F("n") + 1),
    "soft delete": lambda _: sales.filter(pk=9, deleted=None).update(deleted=1),
    "update by parent": lambda _: sales.filter(user=4).update(n=1),
    "update by parent and state": lambda _: sales.filter(user=9, state="done").update(n=1),
    "update by unindexed parent": lambda _: notes.filter(sale=7).update(n=1),
    "update by range": lambda _: sales.filter(at__range=(5, 9)).update(state="paid"),
    "update by partial index": lambda _: sales.filter(org=1, slug="s7", deleted=None).update(
        slug="y"
    ),
    "update by JSON": lambda _: sales.filter(data__ref=7).update(n=1),
    "update by key list": lambda keys: sales.filter(pk__in=keys).update(n=1),
    "update by unindexed list": lambda keys: sales.filter(
        number__in=[f"N{i}" for i in keys]
    ).update(n=1),
    "update by two lists": lambda keys: stocks.filter(site__in=[*keys, 1], item__in=keys).update(
        n=1
    ),
    "update by OR": lambda keys: sales.filter(reduce(operator.or_, [Q(pk=i) for i in keys])).update(
        n=1
    ),
    "update by row values": lambda keys: session.execute(
        update(mapped.stock)
        .where(tuple_(mapped.stock.site, mapped.stock.item).in_([(i % 2, i) for i in keys]))
        .values(n=1)
    ),
    "update through a join": lambda _: lines.filter(sale__user=4).update(n=1),
    "update through a join, by range": lambda _: lines.filter(sale__at__lt=5).update(n=1),
    "update in tenant, through a join": lambda _: sales.filter(org=1, user__name="u4").update(n=1),
    "update in tenant, by subquery": lambda _: sales.filter(
        org=1, user__in=users.filter(name="u4")
    ).update(n=1),
    "update from": lambda _: session.execute(
        update(mapped.line)
        .where(mapped.line.sale_id == mapped.sale.id, mapped.sale.user_id == 4)
        .values(n=mapped.sale.at)
    ),
    "update a total": lambda _: sales.filter(pk=7).update(
        n=Subquery(
            lines.filter(sale=OuterRef("pk")).values("sale").annotate(s=Sum("n")).values("s")
        )
    ),
    "update the oldest": lambda _: sales.filter(
        pk__in=sales.filter(state="done").order_by("at").values("pk")[:3]
    ).update(n=1),
    "delete a batch": lambda _: tokens.filter(
        pk__in=tokens.filter(at__gt=50).values("pk")[:5]
    ).delete(),
    "delete the others": lambda _: lines.filter(sale=7).exclude(pk__in=[13]).delete(),
    "delete orphans in range": lambda _: tokens.filter(
        ~Exists(sales.filter(user=OuterRef("user"))), org=1, at__lt=5
    ).delete(),
    "shift places": lambda _: lines.filter(sale=7).update(place=F("place") + 5),
    "bulk_update": lambda keys: sales.bulk_update([Sale(pk=i, n=i) for i in keys], ["n"]),
    "bulk_create": lambda keys: sales.bulk_create(Sale(user_id=i, slug=f"x{i}") for i in keys),
    "upsert": lambda keys: lines.bulk_create(
        [Line(sale_id=i, n=1) for i in keys],
        update_conflicts=True,
        unique_fields=["sale", "place"],
        update_fields=["n"],
    ),
    "sign up": lambda _: users.create(email="New", name="new"),
    "change email": lambda _: users.alias(e=Lower("email")).filter(e="e4").update(email="Z"),
    "update by NOCASE": lambda _: users.filter(name="U4").update(n=1),
    "save the tenant": lambda _: orgs.get(pk=1).save(),
    "create beside a main row": lambda _: tokens.create(id=UUID(int=9999), user_id=4),
    "change the main row": change_the_main_row,
    "delete with collector": lambda _: users.get(pk=6).delete(),
    "delete with unindexed cascade": lambda keys: session.execute(
        delete(mapped.box).where(mapped.box.id.in_(keys))
    ),
    "delete the newest and add": delete_the_newest_and_add,
    "add": lambda _: session.add(mapped.part(box_id=150)),
    "replace the newest children": replace_the_newest_children,
    "set tags": lambda _: Sale(pk=7).tags.set([1, 2, 3]),
    "flush": flush,
}


def descendants(keys: list[int]) -> object:
    top = select(mapped.part.id).where(mapped.part.id == 7).cte(recursive=True)
    below = select(mapped.part.box_id).join(top, mapped.part.id == top.c.id)
    return session.scalars(select(top.union(below))).all()


def boxes_with_parts(loader: Callable, keys: list[int]) -> orm.Query:
    boxes = session.query(mapped.box).options(loader(mapped.box.part_collection))
    return boxes.filter(mapped.box.id.in_(keys))


with_user = sales.select_related("user")

READS: dict[str, Operation] = {
    "get": lambda _: sales.filter(pk=7)[:21],
    "get by partial index": lambda _: sales.filter(org=1, slug="s7", deleted=None)[:21],
    "get by lower()": lambda _: (
        session.query(mapped.user).filter(func.lower(mapped.user.email) == "e4").first()
    ),
    "get by iexact": lambda _: users.filter(name__iexact="U4")[:21],
    "get by unindexed": lambda _: sales.filter(number="N7")[:21],
    "get by either": lambda _: users.filter(Q(name="u4") | Q(pk=5)),
    "get with parents": lambda _: sales.select_related("user__org").filter(pk=7)[:21],
    "children": lambda _: sales.filter(user=4, deleted=None).order_by("-at"),
    "prefetch": lambda keys: sales.filter(pk__in=keys).prefetch_related("line_set", "tags"),
    "prefetch, unindexed": lambda keys: notes.filter(sale__in=keys),
    "sum of children": lambda _: lines.filter(sale__user=4).aggregate(Sum("n")),
    "tags of a row": lambda _: Sale(pk=7).tags.all(),
    "has a popular tag": lambda _: Sale(pk=7).tags.filter(name="t1").exists(),
    "user's rows with a popular tag": lambda _: sales.filter(user=4, tags__name="t1"),
    "children in tenant": lambda _: lines.filter(sale=7, sale__org=1),
    "children of a list, in tenant": lambda keys: lines.filter(sale__in=keys, sale__org=1),
    "children in a state": lambda _: lines.filter(sale__user=4, sale__state="done"),
    "children, tenant by slug": lambda _: sales.filter(user=4, org__slug="o1"),
    "children, tenant of parent": lambda _: sales.filter(at=7, user__org__slug="o1"),
    "children with parent in a state": lambda _: tokens.filter(at=4, user__org=1, user__n=0),
    "parents by child": lambda _: users.filter(org=1, sale__at=7),
    "range with parents": lambda _: with_user.filter(at__range=(5, 9)),
    "range in tenant": lambda _: sales.filter(org=1, at__range=(5, 9)),
    "range in tenant, with parents": lambda _: with_user.filter(org=1, at__range=(5, 9)),
    "flag in tenant, with parents": lambda _: tokens.select_related("user").filter(
        org=1, is_main=True
    )[:21],
    "range, tenant of parent": lambda _: sales.filter(user__org=1, at__range=(5, 9)),
    "range of parent": lambda _: lines.filter(sale__at__range=(5, 9)),
    "iexact of parent": lambda _: sales.filter(user__name__iexact="U4"),
    "lower() of parent": lambda _: (
        sale_query().join(mapped.sale.user).filter(func.lower(mapped.user.email) == "e4")
    ),
    "either, with parents": lambda _: with_user.filter(Q(user=4) | Q(pk=20)),
    "own or shared": lambda _: sales.filter(
        Q(user=4) | Q(pk__in=Sale.tags.through.objects.filter(tag=2).values("sale"))
    ),
    "Query.count() of children": lambda _: sale_query(mapped.sale.user_id == 4).count(),
    "Query.count() of range in tenant": lambda _: sale_query(
        mapped.sale.org_id == 1, mapped.sale.at < 9
    ).count(),
    "exists() of range in tenant": lambda _: session.query(
        sale_query(mapped.sale.org_id == 1, mapped.sale.at < 9).exists()
    ).scalar(),
    "exists": lambda _: sales.filter(org=1).exists(),
    "exists, excluding self": lambda _: (
        sales.filter(org=1, slug="s7", deleted=None).exclude(pk=7).exists()
    ),
    "exists in states": lambda _: sales.filter(state__in=["new", "done"]).exists(),
    "exists through a join": lambda _: lines.filter(sale__org=1).exists(),
    "any()": lambda _: session.query(mapped.user).filter(
        mapped.user.id == 4, mapped.user.sale_collection.any(mapped.sale.state == "done")
    ),
    "tenant has any": lambda _: orgs.filter(Exists(sales.filter(org=OuterRef("pk"))), pk=1),
    "latest child": lambda keys: users.filter(pk__in=keys).annotate(
        last=Subquery(sales.filter(user=OuterRef("pk")).order_by("-at").values("at")[:1])
    ),
    "count of children": lambda keys: users.filter(pk__in=keys).annotate(Count("sale")),
    "exclude by tag": lambda _: sales.filter(user=4).exclude(tags__name="t1"),
    "exclude by subquery": lambda _: sales.filter(user=4).exclude(pk__in=lines.values("sale")),
    "in subquery": lambda _: lines.filter(sale__in=sales.filter(user=4)),
    "row in visible rows": lambda _: sales.filter(pk=7, user__in=users.filter(org=1)),
    "union": lambda _: sales.filter(user=4).union(sales.filter(org=1, at__lt=5)),
    "first": lambda _: sales.filter(org=1).first(),
    "first by UUID": lambda _: tokens.first(),
    "first without order": lambda _: sale_query().filter_by(state="done").first(),
    "latest": lambda _: sales.filter(org=1, deleted=None).latest("at"),
    "next number": lambda _: sales.filter(org=1).aggregate(Max("at")),
    "page": lambda _: sales.order_by("-at", "-pk")[20:30],
    "page with parents": lambda _: with_user.order_by("-at")[:10],
    "joinedload of a row": lambda _: with_lines(orm.joinedload).filter(mapped.sale.id == 7).first(),
    "joinedload of a page": lambda _: with_lines(orm.joinedload).order_by(mapped.sale.id).limit(5),
    "joinedload by get()": lambda _: session.get(
        mapped.sale, 7, options=[orm.joinedload(mapped.sale.line_collection)]
    ),
    "subqueryload": lambda _: with_lines(orm.subqueryload).filter(mapped.sale.user_id == 4),
    "selectinload": lambda keys: boxes_with_parts(orm.selectinload, keys),
    "composite keys": lambda keys: stocks.filter(pk__in=[(i % 2, i) for i in keys]),
    "descendants": descendants,
    "get by partial index, with parent": lambda _: with_user.filter(org=1, slug="s7", deleted=None)[
        :21
    ],
    "list in partial index": lambda keys: sales.filter(
        org=1, slug__in=[f"s{i}" for i in keys], deleted=None
    ),
    "list in tenant": lambda keys: sales.filter(org=1, user__in=keys),
    "unindexed parent and range": lambda _: session.query(mapped.part).filter(
        mapped.part.box_id == 7, mapped.part.id < 20
    ),
    "children by two unindexed steps": lambda keys: boxes_with_parts(orm.joinedload, keys),
    "page by time and UUID": lambda _: tokens.filter(at__gt=2).order_by("at", "pk")[:10],
    "next by time": lambda _: sales.filter(Q(at__gt=7) | Q(at=7, pk__gt=7)).order_by("at", "pk")[
        :1
    ],
    "page with a subquery column": lambda _: sales.annotate(
        has=Exists(lines.filter(sale=OuterRef("pk")))
    ).order_by("pk")[:10],
    "first without children": lambda _: sales.filter(
        ~Exists(lines.filter(sale=OuterRef("pk"), n=5))
    ).first(),
    "count": lambda _: sales.filter(org=1).count(),
}


def long_list_then_keys(keys: list[int]) -> None:
    notes.filter(parent__in=range(1, 1500, 5)).update(parent=None)  # over the lowered list limit
    for i in keys:
        notes.filter(pk=i).update(n=1)


def empty_and_refill(keys: list[int]) -> None:
    stocks.all().delete()
    for i in keys:
        stocks.bulk_create([Stock(site=i % 2, item=i)])


def large_delete_then_batches(keys: list[int]) -> None:
    session.execute(delete(mapped.note).where(mapped.note.id > 50))
    for _ in keys:
        notes.bulk_create(Note() for _ in range(60))


def mark_all_then_keys(keys: list[int]) -> None:
    sales.update(n=1)
    for i in keys:
        sales.filter(pk=i).update(n=2)


def loop_of_saves(keys: list[int]) -> None:
    for sale in sales.filter(pk__in=keys):
        sale.save()


def loop_of_get_or_create(keys: list[int]) -> None:
    for i in keys:
        tags.get_or_create(name=f"x{i}")


def loop_of_next_numbers(keys: list[int]) -> None:
    for i in keys:
        sales.filter(org=1).aggregate(Max("at"))
        sales.create(slug=f"x{i}", at=9000 + i)


def loop_over_a_queue(keys: list[int]) -> None:
    for _ in keys:
        tokens.order_by("at").first().delete()


def loop_over_pages(keys: list[int]) -> None:
    for last in range(0, 15 * len(keys), 15):
        list(sales.filter(pk__gt=last).order_by("pk")[:15])
        sales.filter(pk__range=(last + 1, last + 15)).update(n=1)


def loop_until_none_is_left(keys: list[int]) -> None:
    for _ in keys:
        page = sales.filter(state="done").order_by("pk").values_list("pk", flat=True)[:15]
        sales.filter(pk__in=list(page)).update(state="old")


def loop_of_joined_reads(keys: list[int]) -> object:
    found = []
    for i in keys:
        sales.filter(pk=i).update(n=1)
        found.extend(with_user.filter(org=1, at__range=(i, i + 1)))
    return found


def loop_of_counts(keys: list[int]) -> object:
    counts = []
    for i in keys:
        sales.create(slug=f"x{i}")
        counts.append(sales.filter(org=1).count())
    return counts


def loop_of_sign_ups(keys: list[int]) -> None:
    for i in keys:
        users.create(email=f"x{i}", name=f"x{i}")


def loop_of_deletes(keys: list[int]) -> None:
    for sale in sales.filter(pk__in=keys):
        sale.delete()


# Each job is a whole transaction.
JOBS: dict[str, Operation] = {
    "long list, then keys": long_list_then_keys,
    "empty and refill": empty_and_refill,
    "large delete, then batches": large_delete_then_batches,
    "mark all, then keys": mark_all_then_keys,
    "loop of saves": loop_of_saves,
    "loop of get_or_create": loop_of_get_or_create,
    "loop of next numbers": loop_of_next_numbers,
    "loop over a queue": loop_over_a_queue,
    "loop over pages": loop_over_pages,
    "loop until none is left": loop_until_none_is_left,
    "loop of joined reads": loop_of_joined_reads,
    "loop of counts": loop_of_counts,
    "loop of sign-ups": loop_of_sign_ups,
    "loop of deletes": loop_of_deletes,
}
