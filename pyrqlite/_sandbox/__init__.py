"""The sandbox: a private SQLite in the client that runs statements on some of the server's rows.

rqlite keeps no transaction open between requests. The sandbox gives a transaction the results of its writes
before they are committed. It sends nothing: it reports the rows that it lacks, and its caller fetches them.

| module | what it has |
|---|---|
| `sandbox` | the SQLite connection: load rows, run and describe statements |
| `transaction_sandbox` | the statements, DDL and savepoints of a transaction |
| `loaded_predicates` | which sets of rows are loaded, and which a statement lacks |
| `constraint_hooks` | triggers that report the rows that constraints and triggers read |
| `ddl_effects` | which tables DDL creates or makes stale |
| `run_result` | the result of one attempt to run a statement |
"""
