"""An Airflow DAG with mapped tasks, a retry, and an asset that triggers a second DAG."""

import time
from pathlib import Path

from airflow.sdk import Asset, Variable, dag, task

HOME = Path(__file__).parents[1]
BARN = Asset("barn")


@dag(schedule="@once", is_paused_upon_creation=False)
def harvest():
    @task
    def fields():
        (HOME / "started").touch()
        while (HOME / "hold").exists():
            time.sleep(0.1)
        return [1, 2]

    @task
    def reap(field):
        return {"crop": "Äpfel", "tons": field * 1.1}

    @task(retries=1, retry_delay=0, outlets=[BARN])
    def store(crops, ti=None):
        if ti.try_number == 1:
            raise RuntimeError("the barn is closed")
        Variable.set("tons", str(sum(crop["tons"] for crop in crops)))

    store(reap.expand(field=fields()))


@dag(schedule=[BARN], is_paused_upon_creation=False)
def market():
    @task
    def sell():
        return Variable.get("tons")

    sell()


harvest()
market()
