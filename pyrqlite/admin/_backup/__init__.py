"""Backups, dumps and loads.

Start with `backup_and_load`, which sends the requests. For SQL files, see `admin/_sql_files`.

    backup_target   write a backup to a local file
    load_source     open the file of a load
    source_checks   refuse a SQLite file that is unsafe to load
    file_access     temporary files, and SQLite files that are only read

`sql_dump` makes a dump, and `integrity` detects a truncated backup. `computed_indexes`, `raft_log`,
`loaded_format` and `redefined_tables` protect a load. `log_reset` empties the logs for an upgrade.
"""
