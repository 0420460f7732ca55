"""What a process and a connection remember of a database between statements.

database          what all connections of a process share, such as the schema cache
key_ranges        the primary keys that the process has reserved for new rows
lock_queue        the threads and tasks of the process that hold a lock or wait for one
read_your_writes  which server is known to have applied the writes of the process
retry_hints       the precautions that a transaction takes after a conflict
server_versions   which version of rqlite each node runs
session           the state of one connection, and the functions that send its statements
cursor_result     the result of a statement, and the change counters of a connection
transaction_mode  what `autocommit` and `isolation_level` mean together
"""
