"""The planner: all that follows from the syntax tree of a statement and the schema.

Nothing here sends a request or waits for one. Start at `plan.py`, which caches the results of the other modules
for each statement.

    plan                 `ReadPlan` and `WritePlan`: what the rest of the driver asks about a statement
    fallback             the exceptions for "the client cannot run this; the server has to"
    write_splitting      a write as a query, followed by a write of constants
    keyset_pagination    a large query as a series of pages
    provisional_values   columns that triggers fill with a time or a random number at the commit
    replaced_builtins    functions and collations that an extension of the server has replaced
    binding/             which tables, columns, views and triggers the names in a statement mean
    conflicts/           read sets and write sets
    determinism/         rewrites that give a statement the same result on every node
    effects/             what a write does beside its own rows: counters, foreign keys, ON CONFLICT, PRAGMAs
    keys/                the primary keys of new rows
    packing/             the forms in which values travel, so that they arrive exactly
    sandboxing/          whether the client's own SQLite (the sandbox) can run a statement, and on which rows
"""
