"""Which changes to the schema abort a transaction."""

from dataclasses import replace

import pytest

from pyrqlite import SerializationError
from pyrqlite._sql.schema import Schema
from pyrqlite._transaction.log.schema_snapshot import UsedSchema


def test_leader_with_another_foreign_key_flag_is_a_conflict():
    used = UsedSchema()
    for time, schema in enumerate([Schema(), Schema()]):
        used.follow(schema, time, has_own_ddl=False)
    used.check()

    used.follow(replace(Schema(), has_fk_flag=True), 2, has_own_ddl=False)
    with pytest.raises(SerializationError):
        used.check()
