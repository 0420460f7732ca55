"""Which plans are kept, and for how long."""

import gc
import weakref

from pyrqlite._plan.plan import plan
from pyrqlite._sql.schema import Schema
from pyrqlite._sql.statement import parse, parse_once


def test_plans_die_with_their_schema() -> None:
    schema = Schema(1, False, {}, {}, {})
    kept = weakref.ref(plan(parse("SELECT 1"), schema))
    assert kept() is plan(parse("SELECT 1"), schema)
    del schema
    gc.collect()
    assert kept() is None


def test_texts_that_will_not_come_back_are_not_kept() -> None:
    for statement in parse_once("SELECT 1"), parse(f"SELECT '{'x' * 20_000}'"):
        kept = weakref.ref(plan(statement, None))
        assert kept() is None
