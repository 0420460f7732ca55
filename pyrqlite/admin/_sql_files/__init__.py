"""SQL files, such as dumps, for `Admin.load`, `pyrqlite load` and `pyrqlite shell`.

Start with `script_file.parse_script`, which everything else here builds on:

    lines --script_reader--> commands --_sql/dump_forms--> commands --script_digest--> steps

The steps then reach the database in one of two ways. `script_load` sends them to the nodes in one
request. `script_runner` runs them through the driver, and hands a dump over to `script_load`.

To support a new form of dump, replace its statements in `_sql/dump_forms.py`. That module is in the
core, because `executescript` applies it too. Whatever is not SQL, such as a line that the `sqlite3`
shell skips or a dot command that needs no effect, belongs in `script_reader`.

Reading a file, which sends no request:

    script_reader       split a file into statements and dot commands
    early_refusal       refuse a large file in another format, without reading all of it
    pipe_input          read a pipe ahead, without making its writer wait for results
    script_digest       parse a file, once for all similar statements
    script_file         decide whether a file can be sent to the nodes as it is
    script_syntax       check its syntax without running it
    script_progress     follow its transactions, to say what it has applied
    script_request      pack its steps into wire statements

Running it:

    script_load         run a file on the nodes in one request, and find out where it stopped
    script_keys         find where a file needs foreign keys off
    script_check        refuse to load statements that could store different rows on each node
    script_indexes      keep their full-text tables and R*Trees from stopping the nodes
    script_runner       run a file through the driver, and say what it has applied when it stops
"""
