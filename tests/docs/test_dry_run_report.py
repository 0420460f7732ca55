"""The example in "What a transaction costs" finds the dry runs of an application."""

import subprocess
import sys

from tests.docs.examples import blocks
from tests.docs.page_lists import ROOT
from tests.support.servers import RunningServer

PAGE = ROOT / "docs" / "transaction-costs.md"
APPLICATION = """
import sys

import pyrqlite

connection = pyrqlite.connect(sys.argv[1])
connection.executescript('''
    CREATE TABLE note (id INTEGER PRIMARY KEY, body TEXT);
    CREATE VIRTUAL TABLE search USING fts5(body);
    CREATE TRIGGER indexed AFTER INSERT ON note BEGIN INSERT INTO search VALUES (new.body); END;
''')
for number in range(50):
    connection.execute("INSERT INTO note (body) VALUES (?)", [f"note {number}"])
    connection.execute("SELECT count(*) FROM search WHERE search MATCH ?", ["note"])
connection.rollback()
connection.close()
"""


def test_report_is_as_shown(server: RunningServer) -> None:
    [example] = blocks(PAGE)
    shown = PAGE.read_text(encoding="utf-8").partition("```text\n")[2].partition("```")[0]

    command = [sys.executable, "-c", example + APPLICATION, server.url]
    printed = subprocess.check_output(command, text=True, cwd=ROOT)

    assert printed == shown
