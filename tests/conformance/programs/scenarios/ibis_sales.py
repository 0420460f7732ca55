"""`load` stores sales with Ibis; `ask` analyzes them, and stores a report."""

import sys

import ibis
import pandas as pd
from ibis import _

database = ibis.sqlite.connect("sales.db")


@ibis.udf.scalar.python
def shout(text: str) -> str:
    return f"{text.upper()}!"


def show(query):
    print(query.to_pandas().round(6).to_csv(index=False))


if sys.argv[1] == "load":
    rows = [
        (n, ("Nord", "Süd", "West")[n % 3], n * 1.25, f"2024-05-{n % 28 + 1:02}")
        for n in range(300)
    ]
    frame = pd.DataFrame(rows, columns=["id", "shop", "price", "day"])
    database.create_table("sale", frame[:200])
    database.insert("sale", frame[200:])
else:
    sale = database.table("sale")
    places = ibis.memtable({"shop": ["Nord", "Süd", "West"], "place": ["Hafen", "Markt", "Tor"]})
    totals = (
        sale.join(places, "shop").group_by("place").agg(total=_.price.sum(), spread=_.price.std())
    )
    show(totals.order_by("place"))
    show(
        sale.filter(_.shop.re_search("^S"), _.id < 20)
        .select("id", loud=shout(_.shop))
        .order_by("id")
    )
    show(
        sale.select("id", root=_.price.sqrt(), sum=_.price.cumsum(order_by="id"))
        .order_by("id")
        .limit(5)
    )
    dear = database.create_table("dear", sale.filter(_.price > 300), temp=True)
    show(dear.group_by("shop").agg(count=_.count()).order_by("shop"))
    database.create_table("report", totals.select("place", "total"))
    database.create_table("report", totals.select("place", loud=shout(_.place)), overwrite=True)
    print(database.list_tables(like="^(sale|report)"))
