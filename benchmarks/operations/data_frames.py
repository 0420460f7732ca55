"""pandas and Polars, through SQLAlchemy."""

import pandas as pd
import polars as pl

from benchmarks.operations.registry import Steps, operation
from benchmarks.operations.sqlalchemy_orm import engine


def _frame(size: int) -> pd.DataFrame:
    return pd.DataFrame(
        {
            "a": range(size),
            "b": [i / 7 for i in range(size)],
            "c": [f"s{i}" for i in range(size)],
            "d": pd.Timestamp("2024-01-01"),
        }
    )


@operation(500)
def pd_to_sql(size: int) -> Steps:
    frame = _frame(size)
    yield
    frame.to_sql("frame", engine(), if_exists="replace")


@operation(300)
def pd_to_sql_multi(size: int) -> Steps:
    frame = _frame(size)
    yield
    frame.to_sql("frame", engine(), if_exists="replace", method="multi", chunksize=500)


@operation(1000)
def pd_read_sql(size: int) -> Steps:
    _frame(size).to_sql("frame", engine(), if_exists="replace")
    yield
    return len(pd.read_sql("frame", engine()))


@operation(500)
def pl_write_database(size: int) -> Steps:
    frame = pl.from_pandas(_frame(size))
    yield
    frame.write_database("frame", engine(), if_table_exists="replace")


@operation(1000)
def pl_read_database(size: int) -> Steps:
    _frame(size).to_sql("frame", engine(), if_exists="replace")
    yield
    return pl.read_database("SELECT a, b, c FROM frame", engine())["a"].sum()
