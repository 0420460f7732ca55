"""Check read and write sets against the effects of statements in SQLite."""

from pyrqlite._plan.conflicts.conflict_ranges import READS_ALL, WRITES_ALL, ConflictRange
from pyrqlite._plan.plan import plan
from pyrqlite._sql.statement import parse
from tests.support.sqlite_oracle import Database, Sql


def read_names(database: Database, sql: Sql) -> frozenset[str]:
    """Return a statement's read set for the current data."""
    found = plan(parse(sql.text), database.schema).rw_sets_for([sql.values])
    if found.keys is None:
        return found.read_set
    return found.with_keys(database.fetch(found.keys))


def check(database: Database, reads: list[Sql], writes: list[Sql]) -> int:
    """Assert that the sets overlap whenever a write changes a read. Return the number of changes."""
    seen = [(read, read_names(database, read), database.show(read)) for read in reads]
    changes = 0
    for write in writes:
        found = plan(parse(write.text), database.schema).rw_sets_for([write.values])
        with database.rolled_back():
            done = database.show(write)
            if done.error is not None:
                continue
            written = found.write_set
            if found.inserted is not None:
                assert done.key is not None
                written |= {ConflictRange(f"{found.inserted}:{done.key & 1023}")}
            for read, names_read, before in seen:
                if database.show(read) != before:
                    changes += 1
                    # Every non-empty read set is also checked against WRITES_ALL.
                    met = names_read and not written.isdisjoint(names_read | {WRITES_ALL})
                    assert met or READS_ALL in names_read, (read, names_read, write, written)
    return changes
