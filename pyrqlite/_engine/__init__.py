"""Take a statement from a cursor's call to its result.

The engine decides where a statement runs: in a transaction (`_transaction`), directly on the cluster
(`_database`), or with objects that only the client has. It does no I/O itself. Its functions return flows:
generators that yield requests, which the blocking or the asyncio runner sends.

| module               | purpose                                                        |
|----------------------|----------------------------------------------------------------|
| execute              | the entry point: routes one statement by its kind              |
| engine_session       | a connection's open transaction, streams and client objects    |
| transaction_control  | BEGIN, COMMIT, savepoints, and the `with` blocks               |
| implicit_transaction | transactions that the driver begins for a statement or script  |
| script               | `executescript`                                                |
| script_counters      | `last_insert_rowid()` and `changes()` inside a script          |
| stream               | large results, in batches                                      |
| pragma_emulation     | PRAGMAs that SQLite keeps for each connection                  |
| deferred_keys        | `defer_foreign_keys` that is set before a transaction begins   |
| cluster_switch       | what ends when the DNS name moves to another cluster           |
"""
