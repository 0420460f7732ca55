"""Read the change log, for the change feed and for the replica.

Triggers append the keys of changed rows to a log table. A reader fetches those keys and their
current rows in one snapshot. A *reset* entry means that a whole table must be read again.

    enable_tracking    installs and drops the triggers
    log_reader         reads the log in pages and detects invalid positions
    initial_snapshot   reads a whole table, for a new feed or after a reset
    change_stream      merges log pages and snapshots into a sequence of `Change` objects
    feed_base          buffers and polls for the sync and asyncio feeds
"""
