"""The example in "What a transaction costs" finds the dry runs of an application."""

import re
import subprocess
import sys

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

def slow_page():
    for number in range(50):
        connection.execute("INSERT INTO note (body) VALUES (?)", [f"note {number}"])
        connection.execute("SELECT count(*) FROM search WHERE search MATCH ?", ["note"])
    connection.commit()

"""


def without_measurements(report: str) -> set[str]:
    """Return the lines without their times and requests, which vary and determine the order."""
    return {re.sub(r" +\d+\.\d+( +\d+ (?= ))?", "", line) for line in report.splitlines()}


def test_report_is_as_shown(server: RunningServer) -> None:
    text = PAGE.read_text(encoding="utf-8")
    example = text.partition("```py\n")[2].partition("```")[0]
    shown = text.partition("```text\n")[2].partition("```")[0]

    command = [sys.executable, "-c", APPLICATION + example, server.url]
    printed = subprocess.check_output(command, text=True, cwd=ROOT)

    assert without_measurements(printed) == without_measurements(shown)
