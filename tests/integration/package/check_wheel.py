"""Use the installed wheel over HTTP: python check_wheel.py {minimal,django} SERVER_PYTHON

The tests run with every extra installed, so they cannot notice an undeclared dependency. This
script runs where the wheel has no extras, or only the `django` extra. SERVER_PYTHON is the
interpreter of another environment, which has the `embedded` extra.
"""

import asyncio
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from contextlib import closing, contextmanager
from importlib.util import find_spec
from pathlib import Path

import pyrqlite
from pyrqlite import aio, dbapi2, sqlite3

_QUERY = "SELECT name FROM star"


@contextmanager
def run_server(python: str) -> Iterator[str]:
    """Run the embedded server in another process, and yield its URL."""
    with tempfile.TemporaryDirectory() as folder:
        command = [python, "-m", "rqlite_embedded", "-fk", "-http-addr", "127.0.0.1:0", folder]
        with subprocess.Popen(command, stderr=subprocess.PIPE, text=True) as server:
            try:
                greeting = server.stderr.readline()
                assert greeting.startswith("rqlite_embedded serves"), greeting
                yield greeting.split()[-1]
            finally:
                server.terminate()


def check_minimal(url: str) -> None:
    for optional in ("django", "filelock", "orjson", "regex", "sqlalchemy"):
        assert find_spec(optional) is None, f"{optional} is installed"

    with closing(pyrqlite.connect(url)) as connection:
        connection.execute("CREATE TABLE star (id INTEGER PRIMARY KEY, name TEXT)")
        connection.commit()
        connection.execute("INSERT INTO star (name) VALUES (?)", ("Vega",))
        assert connection.execute(_QUERY).fetchall() == [("Vega",)]
        connection.commit()

    async def read() -> None:
        async with aio.connect(url) as connection:
            cursor = await connection.execute(_QUERY)
            assert await cursor.fetchall() == [("Vega",)]

    asyncio.run(read())

    with closing(sqlite3.connect(url)) as drop_in:
        assert drop_in.execute(_QUERY).fetchall() == [("Vega",)]

    with closing(dbapi2.connect(host=url.removeprefix("http://"))) as version_2:
        assert version_2.execute(_QUERY).fetchone()[0] == "Vega"

    with closing(pyrqlite.connect(url, replica="replica.db", autocommit=True)) as connection:
        assert connection.replica is not None
        assert connection.replica.wait(60)
        assert connection.execute(_QUERY).fetchall() == [("Vega",)]

    program = Path(sys.executable).with_name("pyrqlite")
    subprocess.run([program, "backup", url, "backup.db"], check=True)

    try:
        pyrqlite.connect(":memory:").execute("SELECT 1")
    except pyrqlite.Error as error:
        message = str(error)
    else:
        message = "the embedded server ran without its extra"
    assert "[embedded]" in message, message


def check_django(url: str) -> None:
    import django
    from django.conf import settings
    from django.contrib.auth import get_user_model
    from django.core.management import call_command
    from django.db import transaction

    assert find_spec("sqlalchemy") is None, "sqlalchemy is installed"

    settings.configure(
        DATABASES={"default": {"ENGINE": "django_rqlite", "HOST": url.removeprefix("http://")}},
        INSTALLED_APPS=["django.contrib.auth", "django.contrib.contenttypes"],
    )
    django.setup()
    call_command("migrate", verbosity=0)

    users = get_user_model().objects
    with transaction.atomic():
        users.create(username="ada")
    assert users.get(date_joined__year__gt=2000).username == "ada"


def main(kind: str, server_python: str) -> None:
    checks = {"minimal": check_minimal, "django": check_django}
    with run_server(server_python) as url:
        checks[kind](url)
    print(f"wheel: the {kind} installation works")


if __name__ == "__main__":
    main(*sys.argv[1:])
