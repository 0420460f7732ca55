"""The read phase of optimistic concurrency control: run a statement, and log it.

- `dispatch`: the entry point, which locks, plans, and chooses among the following.
- `transaction_read`, `transaction_write`: run a query or a write, and add its step to the log.
- `speculative_execution`: runs either in the local sandbox.
- `locking_read`, `claim`: run a query with FOR UPDATE, and with SKIP LOCKED or NOWAIT.
- `split_write`: runs a write as a query followed by a write of constants.
- `key_choice`: chooses the primary keys of new rows.
- `pragma_choice`: decides on foreign key enforcement and recursive triggers.
- `constraint_violations`: gives a failed write SQLite's error class and effect.
"""
