"""Known cliffs: transactions whose cost grows faster than in SQLite, and their workarounds.

Each key of `CLIFFS` is an item in the docstring of `pyrqlite._plan.sandboxing`. After fixing a cliff,
delete its entry. After deleting the last entry under a key, delete the key and the item too.
"""

from dataclasses import dataclass
from typing import Any

from django.db.models import Exists, OuterRef, Q
from django.db.models.functions import Lower
from sqlalchemy import orm, select

from tests.integration.driver.costs.tenants import (
    Operation,
    Sale,
    lines,
    mapped,
    orgs,
    sale_query,
    sales,
    session,
    stocks,
    tokens,
    users,
    with_lines,
)


@dataclass(frozen=True)
class Cliff:
    """An operation from `operations.py`. Its workaround is a rewrite, an index or `run_first`."""

    name: str
    rewrite: Operation | tuple[str, ...] = ()
    index: str = ""
    run_first: bool = False  # before the transaction's writes
    analyze: bool | None = None  # set if the cliff exists only with, or only without, ANALYZE

    @property
    def has_workaround(self) -> bool:
        return bool(self.rewrite or self.index or self.run_first)


class SqlCliff(Cliff):
    """`name` is a statement for the schema in `shop.py`, which follows writes to its tables."""


def keys_of(rows: Any, column: str = "pk") -> list[Any]:
    """Run a separate query, where Django would otherwise write a subquery."""
    return list(rows.values_list(column, flat=True))


def count_once(keys: list[int]) -> object:
    count = sales.filter(org=1).count()
    counts = []
    for i in keys:
        sales.create(slug=f"x{i}")
        count += 1
        counts.append(count)
    return counts


def descend_by_level(keys: list[int]) -> object:
    found: set[int] = set()
    level = {7}
    while level:
        found |= level
        below = select(mapped.part.box_id).where(mapped.part.id.in_(level))
        level = set(session.scalars(below)) - found
    return sorted(found)


def mark_the_rest_last(keys: list[int]) -> None:
    for i in keys:
        sales.filter(pk=i).update(n=2)
    sales.exclude(pk__in=keys).update(n=1)


def query_keys_once(keys: list[int]) -> None:
    pending = keys_of(sales.filter(state="done").order_by("pk")[: 15 * len(keys)])
    for start in range(0, len(pending), 15):
        sales.filter(pk__in=pending[start : start + 15]).update(state="old")


UNUSED_SUBQUERY = "DO UPDATE SET n = (SELECT count(*)"
_SLUG_INDEX = "CREATE INDEX extra ON sale (org_id, slug)"
_USER_INDEX = "CREATE INDEX extra ON sale (org_id, user_id)"
_BOX_INDEX = "CREATE INDEX extra ON part (box_id)"

CLIFFS: dict[str, list[Cliff]] = {
    "`count(*)`": [
        Cliff("count", run_first=True),
        Cliff("loop of counts", count_once),
        SqlCliff("SELECT count(*) FROM sale", run_first=True),
    ],
    "`LIMIT` without `ORDER BY`": [
        Cliff(
            "first without order",
            lambda _: sale_query().filter_by(state="done").order_by(mapped.sale.id).first(),
        ),
        SqlCliff(
            "SELECT * FROM sale WHERE state = 'new' LIMIT 1",
            ("SELECT * FROM sale WHERE state = 'new' ORDER BY at LIMIT 1",),
        ),
    ],
    "`LIMIT` with many ties in the sort order": [
        SqlCliff(
            "SELECT * FROM sale ORDER BY state LIMIT 1",
            ("SELECT * FROM sale ORDER BY state, at, <key> LIMIT 1",),
        ),
    ],
    "`LIMIT` with an `IN` list": [
        Cliff(
            "exists in states",
            lambda _: any(sales.filter(state=state).exists() for state in ("done", "new")),
        ),
        SqlCliff(
            "SELECT * FROM sale WHERE state IN ('new', 'paid') ORDER BY state, at LIMIT 1",
            (
                "SELECT * FROM sale WHERE state = 'new' ORDER BY at LIMIT 1",
                "SELECT * FROM sale WHERE state = 'paid' ORDER BY at LIMIT 1",
            ),
        ),
    ],
    "`LIMIT` with a join that only adds columns": [
        Cliff("page with parents", lambda _: sales.prefetch_related("user").order_by("-at")[:10]),
        SqlCliff(
            "SELECT * FROM sale JOIN buyer ON <join> ORDER BY at DESC LIMIT 5",
            ("SELECT * FROM sale ORDER BY at DESC LIMIT 5", "SELECT * FROM buyer WHERE <key=7>"),
        ),
    ],
    "`LIMIT` with a join or subquery that filters the rows": [
        Cliff("exists through a join", run_first=True),
        Cliff("first without children", run_first=True),
    ],
    "a join whose selective condition is on a later table": [
        Cliff(
            "update through a join, by range",
            lambda _: lines.filter(sale__in=keys_of(sales.filter(at__lt=5))).update(n=1),
        ),
        Cliff(
            "parents by child",
            lambda _: users.filter(org=1, pk__in=keys_of(sales.filter(at=7), "user")),
        ),
        Cliff(
            "range of parent",
            lambda _: lines.filter(sale__in=keys_of(sales.filter(at__range=(5, 9)))),
        ),
        Cliff(
            "iexact of parent",
            lambda _: sales.filter(user__in=keys_of(users.filter(name__iexact="U4"))),
        ),
        Cliff(
            "lower() of parent",
            lambda _: sales.filter(user__in=keys_of(users.alias(e=Lower("email")).filter(e="e4"))),
        ),
    ],
    "a join with a broad equality, such as a tenant's ID, on a later table": [
        Cliff(
            "children with parent in a state",
            lambda _: tokens.filter(Exists(users.filter(pk=OuterRef("user"), org=1, n=0)), at=4),
        ),
        Cliff(
            "range, tenant of parent",
            lambda _: sales.filter(
                Exists(users.filter(pk=OuterRef("user"), org=1)), at__range=(5, 9)
            ),
        ),
    ],
    "a broad equality and a range or flag, in a write with a subquery": [
        Cliff(
            "delete orphans in range",
            lambda _: tokens.filter(
                ~Exists(sales.filter(user=OuterRef("user"))),
                pk__in=keys_of(tokens.filter(org=1, at__lt=5)),
            ).delete(),
        ),
    ],
    "`IN (SELECT ...)` under `OR`, or beside a broad equality": [
        Cliff(
            "own or shared",
            lambda _: sales.filter(
                Q(user=4) | Q(pk__in=keys_of(Sale.tags.through.objects.filter(tag=2), "sale"))
            ),
        ),
        Cliff(
            "update in tenant, by subquery",
            lambda _: sales.filter(org=1, user__in=keys_of(users.filter(name="u4"))).update(n=1),
        ),
    ],
    "`IN` or `NOT IN` with a subquery that returns many rows": [
        Cliff(
            "exclude by subquery",
            lambda _: sales.filter(~Exists(lines.filter(sale=OuterRef("pk"))), user=4),
        ),
        Cliff(
            "row in visible rows",
            lambda _: sales.filter(Exists(users.filter(pk=OuterRef("user"), org=1)), pk=7),
        ),
    ],
    "`IN (SELECT ...)` over computed values, such as `json_each`": [
        SqlCliff(
            "UPDATE sale SET n = 1 WHERE at IN (SELECT value FROM json_each('[5, 6]'))",
            ("UPDATE sale SET n = 1 WHERE at IN (5, 6)",),
        ),
    ],
    "a correlated `EXISTS` that matches many rows": [
        Cliff(
            "tenant has any",
            lambda _: [org for org in orgs.filter(pk=1) if sales.filter(org=org).exists()],
        ),
    ],
    "SQLAlchemy's `subqueryload()`": [
        Cliff("subqueryload", lambda _: with_lines(orm.selectinload).filter_by(user_id=4)),
    ],
    "a recursive CTE": [
        Cliff("descendants", descend_by_level),
    ],
    "a subquery that SQLite would skip, as in an upsert with no conflict": [
        SqlCliff(
            f"INSERT INTO audit VALUES (9001, 0) ON CONFLICT (id) {UNUSED_SUBQUERY} FROM sale)"
        ),
    ],
    "several `IN` lists with over 2,000 combinations": [
        Cliff(
            "update by two lists",
            lambda keys: sum(
                stocks.filter(site=site, item__in=keys).update(n=1) for site in [*keys, 1]
            ),
        ),
    ],
    "statements on a table after a write that exceeded the fetch limits": [
        Cliff("mark all, then keys", mark_the_rest_last),
    ],
    "a loop that changes the first matching rows until none is left": [
        Cliff("loop until none is left", query_keys_once),
    ],
    "a lookup through a partial index, unless it finds one row in a unique index": [
        Cliff("get by partial index, with parent", index=_SLUG_INDEX),
        Cliff("list in partial index", index=_SLUG_INDEX),
        Cliff("list in partial index, before any write", index=_SLUG_INDEX),
    ],
    "a broad equality, and fewer than 16 listed or joined values of a separately indexed column": [
        Cliff("update in tenant, through a join", index=_USER_INDEX, analyze=False),
    ],
    "an equality on an unindexed column, and a range on an indexed column": [
        Cliff("unindexed parent and range", index=_BOX_INDEX),
        Cliff("unindexed parent and range, before any write", index=_BOX_INDEX),
    ],
    "a page that is sorted by more columns than its index has": [
        Cliff("page by time and UUID", index="CREATE INDEX extra ON token (at, id)", analyze=True),
    ],
}

_ALL = [cliff for examples in CLIFFS.values() for cliff in examples]
ORM_CLIFFS = {cliff.name: cliff for cliff in _ALL if not isinstance(cliff, SqlCliff)}
SQL_CLIFFS = {cliff.name: cliff for cliff in _ALL if isinstance(cliff, SqlCliff)}
