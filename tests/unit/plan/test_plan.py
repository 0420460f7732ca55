"""The lifetime of cached plans."""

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


def test_plan_of_a_one_off_statement_is_not_cached() -> None:
    kept = weakref.ref(plan(parse_once("SELECT 1"), None))
    assert kept() is None
