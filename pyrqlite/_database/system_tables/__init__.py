"""The driver's tables and triggers on the server. These modules build SQL and read results; they send nothing.

version_table     when each region of the database last changed, for the validation of commits
version_pruning   deletes the versions that DDL has made redundant
idempotency_keys  which writes were applied, so that a retry does not apply one twice
lock_tickets      the queue of locks
wait_graph        cycles among the transactions in that queue
capture_triggers  the triggers that append the keys of changed rows to the change log
tracked_tables    which tables should have capture triggers, and the DDL that installs them
"""
