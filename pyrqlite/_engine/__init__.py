"""Execute the statements that cursors receive.

The engine decides where a statement runs: in a transaction (`_transaction`), directly on the
cluster (`_database`), or in the client (`_client_objects`). It performs no I/O itself. Its
functions return flows, which are generators that yield requests for the sync or asyncio runner.

| module                | purpose                                                        |
|-----------------------|----------------------------------------------------------------|
| execute               | the entry point, which routes a statement by its kind          |
| run_dml               | INSERT, REPLACE, UPDATE and DELETE                             |
| run_non_dml           | every other statement that is more than a plain query          |
| statement_steps       | the steps that those two share, such as finding a transaction  |
| engine_session        | a connection's open transaction and client objects             |
| transaction_control   | BEGIN, COMMIT, savepoints and `with` blocks                    |
| open_blocks           | a connection's open `with` blocks, and who belongs to them     |
| pragmas/              | per-connection PRAGMAs; BEGIN asks it about deferred keys      |

Special cases, which an ordinary transaction does not use:

| module                | purpose                                                        |
|-----------------------|----------------------------------------------------------------|
| implicit_transaction  | transactions that the driver begins for a statement or script  |
| script/               | `executescript`                                                |
| script_routes         | the entry point of `executescript`, and scripts inside a block |
| script_position       | how much of a script has taken effect                          |
| failed_calls          | the rules for batches and scripts that fail as on a file       |
| partial_batch         | `executemany` that keeps the rows before an error              |
| parameter_source      | the rows that a failed batch leaves to a retry                 |
| batch_lookups         | whether a batch's generator queries the batch's rows           |
| stream                | reading large results in batches                               |
| table_change          | changing a table in place, for the frameworks' migrations      |
| cluster_switch        | aborting open work when the DNS name moves to another cluster  |
"""
