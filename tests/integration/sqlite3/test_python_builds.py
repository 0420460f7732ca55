"""The driver runs on builds of Python for an old glibc, which lack some of Linux's constants."""

import subprocess
import sys

PROGRAM = """
import os, sqlite3, sys, time
vars(os).pop("O_PATH", None)
vars(time).pop("CLOCK_BOOTTIME", None)

from pyrqlite.sqlite3 import redirect

with redirect("app.db", sys.argv[1]):
    connection = sqlite3.connect("app.db")
    connection.execute("CREATE TABLE visit (at DEFAULT CURRENT_TIMESTAMP)")
    with connection:
        connection.execute("INSERT INTO visit DEFAULT VALUES")
    print(connection.execute("SELECT count(at) FROM visit").fetchall())
    connection.close()
"""


def test_redirected_program_runs(server, tmp_path):
    command = [sys.executable, "-c", PROGRAM, server.url]

    finished = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True)

    assert finished.stdout == "[(1,)]\n", finished.stderr
