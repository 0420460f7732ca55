"""Decide whether the sandbox, the client's private SQLite, can run a statement, and which rows it needs.

A check that fails raises NeedsServer: the statement then runs on the server.

| module | the question that it answers |
|---|---|
| `sandbox_plan` | how does the statement run, and what does its result depend on? |
| `scans` | which rows can it touch? |
| `first_rows` | after which rows does a query stop? |
| `supported_sql` | do the client's and the server's SQLite agree on its syntax and functions? |
| `supported_writes` | does a write have the same effect on some of the rows as on all? |
| `old_sqlite` | would a server with an older SQLite give another result? |
"""
