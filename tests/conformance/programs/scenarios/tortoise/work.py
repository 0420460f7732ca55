"""Run the step of the banking scenario named in argv[1]."""

import sys
from asyncio import gather
from datetime import UTC, datetime
from uuid import UUID

import models
from models import Account, Customer
from tortoise import Tortoise, run_async
from tortoise.exceptions import IntegrityError
from tortoise.expressions import F
from tortoise.functions import Sum
from tortoise.transactions import in_transaction


async def fill():
    for n in range(4):
        since = datetime(2024, 5, n + 1, tzinfo=UTC)
        customer = await Customer.create(
            id=UUID(int=n), name=f"Zoë {n}", data={"n": n}, since=since
        )
        await Account.bulk_create([Account(customer=customer) for _ in range(2)])
    async with in_transaction():
        print((await Account.create(customer=customer)).id)
        try:
            async with in_transaction():
                await Account.all().update(balance=0)
                await Customer.create(name="Zoë 0")
        except IntegrityError as error:
            print(error)


async def transfer(n):
    async with in_transaction():
        source = await Account.get(id=n % 8 + 1)
        source.balance -= n
        await source.save()
        await Account.filter(id=n % 3 + 1).update(balance=F("balance") + n)
    print("moved", flush=True)


async def transfers():
    await gather(*map(transfer, range(24)))


async def label():
    account = await Account.get(id=1)
    await account.labels.add(await models.Label.create(text="gold"))
    print(await Account.filter(labels__text="gold").values("id", "customer__city", "rate"))
    try:
        await Customer.filter(name="Zoë 1").update(name="Zoë 0")
    except IntegrityError as error:
        print(error)
    print(await Customer.filter(name="Zoë 1").delete())


async def report():
    customers = Customer.annotate(total=Sum("accounts__balance")).order_by("name")
    print(
        await customers.values("id", "name", "data", "since", "total"), await Account.all().count()
    )


async def main():
    await Tortoise.init(models.CONFIG)
    await globals()[sys.argv[1]]()


run_async(main())
