"""Execute the statements that cursors receive.

The engine decides where a statement runs: in a transaction (`_transaction`), directly on the
cluster (`_database`), or in the client (`_client_objects`). It performs no I/O itself. Its
functions return flows, which are generators that yield requests for the sync or asyncio runner.

| module                | purpose                                                        |
|-----------------------|----------------------------------------------------------------|
| execute               | the entry point, which routes a statement by its kind          |
| engine_session        | a connection's open transaction and client objects             |
| transaction_control   | BEGIN, COMMIT, savepoints and `with` blocks                    |
| deferred_foreign_keys | `PRAGMA defer_foreign_keys` set before a transaction begins    |

Special cases, which an ordinary transaction does not use:

| module                | purpose                                                        |
|-----------------------|----------------------------------------------------------------|
| implicit_transaction  | transactions that the driver begins for a statement or script  |
| script                | `executescript`                                                |
| script_counters       | `last_insert_rowid()` and `changes()` inside a script          |
| script_schema         | the schema after a script's DDL, without a dry run             |
| stream                | reading large results in batches                               |
| pragma_emulation      | per-connection PRAGMAs                                         |
| pragma_tables         | the `pragma_*` tables of those PRAGMAs                         |
| table_change          | changing a table in place, for the frameworks' migrations      |
| cluster_switch        | aborting open work when the DNS name moves to another cluster  |
"""
