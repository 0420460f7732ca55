"""Write a sample of everything that the driver stores into an empty folder.

    python tests/integration/driver/stored_formats/write_samples.py FOLDER

`format_1` is this program's output with commit c46f7300, before it had `STORED_TIMES`. `format_2` is
its output with commit e91a5440, and `format_3` with the commit that added that folder. It uses only
public interfaces, so that it runs with any release. Never write an existing sample again: a new
format gets a new folder.
"""

import json
import shutil
import sqlite3
import subprocess
import sys
import tempfile
from contextlib import closing
from pathlib import Path

import pyrqlite
from rqlite_embedded import EmbeddedServer

NAME = "shop"
SCHEMA = [
    "CREATE TABLE item (id INTEGER PRIMARY KEY, code TEXT UNIQUE COLLATE NOCASE, value, at)",
    "CREATE TABLE stock (site TEXT, code BLOB, n CHECK (n >= 0), PRIMARY KEY (site, code))",
    "CREATE TABLE audit (item, token, day DEFAULT CURRENT_DATE, salt DEFAULT (random()))",
    "CREATE TRIGGER touch AFTER INSERT ON item BEGIN "
    "UPDATE item SET at = CURRENT_TIMESTAMP WHERE id = new.id; END",
    "CREATE TRIGGER log AFTER INSERT ON item BEGIN "
    "INSERT INTO audit (item, token) SELECT new.id, hex(randomblob(8)) FROM item AS old LIMIT 1; END",
]
# Only format 2 and later can store this trigger.
STORED_TIMES = [
    "CREATE TABLE task (due, day)",
    "CREATE TRIGGER plan AFTER INSERT ON task BEGIN "
    "UPDATE task SET day = date(new.due) WHERE rowid = new.rowid; END",
    "INSERT INTO task (due) VALUES ('2020-01-02 03:04')",
]
TABLES = ["item", "stock"]
VALUES = [None, 2**63 - 1, 1.0, float("inf"), "é\0x", b"", b"\0\xff"]
STOCK = [("é", b"\0", 1), ("é", b"\xff", 2)]


def fill(url, folder):
    with closing(pyrqlite.connect(url, name=NAME, autocommit=True)) as connection:
        for sql in *SCHEMA, *STORED_TIMES:
            connection.execute(sql)
        connection.admin.track()
        with connection.transaction():
            connection.lock("import")
            for number, value in enumerate(VALUES):
                connection.execute(
                    "INSERT INTO item (code, value) VALUES (?, ?)", [f"c{number}", value]
                )
        connection.executemany("INSERT INTO stock VALUES (?, ?, ?)", STOCK)

        with closing(connection.changes(tables=TABLES, follow=False)) as feed:
            positions = [change.position for change in feed]
        connection.execute("UPDATE stock SET n = 0 WHERE n = 1")
        with closing(connection.changes(tables=TABLES, after=positions[-1], follow=False)) as feed:
            positions += [change.position for change in feed]

        connection.execute("UPDATE stock SET n = 3 WHERE n = 2 RETURNING n")
        tokens = {"positions": positions, "last_write": connection.last_write()}
        (folder / "tokens.json").write_text(json.dumps(tokens, indent=2) + "\n")


def run_application(url, path, program):
    """Run a program under a lease, with a placeholder at `path`."""
    command = ["-m", "pyrqlite", "run", "--single-instance", "--database", f"{path}={url}"]
    subprocess.run([sys.executable, *command, "--", sys.executable, "-c", program], check=True)


def write_samples(folder):
    with tempfile.TemporaryDirectory() as scratch:
        data = Path(scratch, "data")
        placeholder = Path(scratch, "placeholder.sqlite")
        replica = Path(scratch, "replica.sqlite")

        with EmbeddedServer(str(data)) as server:
            fill(server.url, folder)
            program = f"import sqlite3; sqlite3.connect({str(placeholder)!r}).execute('SELECT 1')"
            run_application(server.url, placeholder, program)

            with closing(pyrqlite.connect(server.url, replica=str(replica))) as connection:
                assert connection.replica.wait(timeout=30)

        # This moves the committed pages from the WAL into the file.
        with closing(sqlite3.connect(replica)) as file:
            file.execute("PRAGMA wal_checkpoint(TRUNCATE)")

        for path in placeholder, replica, data / "db.sqlite", data / "db.sqlite-lock":
            shutil.copy(path, folder)


if __name__ == "__main__":
    write_samples(Path(sys.argv[1]))
