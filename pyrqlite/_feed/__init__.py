"""Read the change log, for the change feed and for the replica.

Triggers append the keys of changed rows to a table. A reader fetches these keys and their current rows in one
snapshot. A reset in the log means that a table has to be read again in full.

    enable_tracking    install and drop the triggers
    log_reader         read the log in pages, and detect a position that it no longer continues
    initial_snapshot   read all rows of a table, for a new feed or after a reset
    change_stream      merge both into a sequence of `Change` objects
    position           where a feed resumes, and the text that programs save
    feed_base          the buffering and polling that the blocking feed and the asyncio feed share
"""
