"""The implementation of `pyrqlite.sqlite3`. Lower layers never import this package.

Start with `sqlite3_connection` and `sqlite3_cursor`, which inherit from `c_base_classes`, and open
what `database_paths` resolves. `redirect` reaches unedited programs: `startup` loads it, `monkeypatch`
installs `proxy_connection` and `proxy_cursor`, and `proxy_classes` and `builtin_wrapper` build those.

A program must never take a local file for the cluster's database. These modules see to that:

    placeholder_file.py   creates the file at a redirected path, and detects changes to it
    file_hooks.py         wraps standard functions in a redirected process, with the next three
    file_copies.py        copying, archiving and moving the placeholder
    file_reads.py         reading it, also with `manage.py dbshell`
    file_lookups.py       looking for it, after another machine has filled the cluster
    cluster_names.py      opening a cluster's name as a file, without any redirection
    local_files.py        writing to a file that is not redirected

The server shares one SQLite connection among all clients, so these modules emulate a connection's settings:

    authorizer.py         compiles a statement locally, for the authorizer and other restrictions
    limits.py             `setlimit`
    tracing.py            `set_trace_callback`
    interrupts.py         `interrupt` and `set_progress_handler`

`total_changes` and `vacuum_into` emulate the features of those names.
"""
