"""Keep the application's statements from returning a result code that stops the nodes.

From rqlite 10.4, a node exits if a statement in the Raft log returns a code such as SQLITE_CORRUPT
or SQLITE_LOCKED, even in a dry run. Full-text tables and R*Trees return them for ordinary mistakes.

A *loose index* is an FTS4 or FTS5 table with external content or none, which the application must
keep in step with its rows. If it has not done so, the index is *stale*.

    indexes        finds a schema's full-text tables and R*Trees
    safe_writes    keeps integrity checks out of a write, and finishes its scans of an R*Tree
    shadow_writes  refuses changes to the tables in which they store their data
    padded_totals  turns the removal of an entry that a stale index lacks into an ordinary error
    stale_hits     does the same for a search that finds a row which is gone

`_database/delivery/dry_run_steps.py` keeps a dry run from going on where these no longer hold.
"""
