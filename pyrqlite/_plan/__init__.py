"""The planner: analyzes and rewrites a statement, given its syntax tree and the schema.

This package does no network I/O. Start at `plan.py`, which caches the other modules' results for
each statement.

    plan                 `ReadPlan` and `WritePlan`, the planner's main interface
    write_guards         places the guards between the writes of a request
    fallback             exceptions that hand a statement over to the server
    stable_column_names  rewrites SQL while preserving result column names
    binding/             name resolution for tables, columns, views and triggers
    conflicts/           read sets and write sets
    determinism/         rewrites that make a statement produce the same result on every node
    effects/             side effects of writes: counters, foreign keys, ON CONFLICT, PRAGMAs
    fatal_codes/         keeps full-text tables and R*Trees from stopping the nodes
    guards/              SQL that makes an unsafe write fail on all nodes
    keys/                primary key allocation for new rows
    packing/             lossless JSON encoding of parameters and results
    sandboxing/          whether the client's SQLite can run a statement, and which rows it needs

Special cases, which an ordinary transaction does not use:

    write_splitting      splits a write into a query and a write with constant rows
    keyset_pagination    splits a large query into pages
    locked_subquery      turns FOR UPDATE in a subquery into a query of its own
    locked_values        the values of locked rows, which the commit compares
    row_locks            lock names, and the queries behind SKIP LOCKED and NOWAIT
    volatile_columns     the data that a trigger's time or random number can reach
    replaced_builtins    functions and collations overridden by a server extension
    version_dependence   the writes that two versions of SQLite may run differently
    catalog_filter       hides the driver's objects from queries of `sqlite_master`
    migrations/          table changes that copy no rows, and conversions to a new column type

In the doctests, `parse` is `_sql.statement.parse`, and `make_schema` builds a `Schema` from DDL.
`tests/docs/test_doctests.py` provides both.
"""
