"""Merge 20 orders with dlt, then print all orders. Arguments: the dataset and the first ID."""

import sys

import dlt

dataset, first = sys.argv[1], int(sys.argv[2])
orders = [
    {"id": n, "name": f"Café {first}", "items": [{"price": n + k / 4} for k in range(n % 3 + 1)]}
    for n in range(first, first + 20)
]
if first:
    orders[0]["note"] = "a new column"
pipeline = dlt.pipeline(
    "orders",
    pipelines_dir="pipelines",
    destination=dlt.destinations.sqlalchemy("sqlite:///orders.db"),
    dataset_name=dataset,
)
pipeline.run(orders, table_name="orders", write_disposition="merge", primary_key="id")
with pipeline.sql_client() as client:
    rows = client.execute_sql(
        f"SELECT id, name, sum(price) FROM {dataset}.orders o "
        f"JOIN {dataset}.orders__items i ON i._dlt_parent_id = o._dlt_id GROUP BY id ORDER BY id"
    )
print([tuple(row) for row in rows])
