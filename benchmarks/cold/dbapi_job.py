"""The job for `pyrqlite.connect` and psycopg."""

from collections.abc import Callable
from functools import partial
from typing import Any

from benchmarks.cold.job import Database


def connector(database: Database) -> Callable[[], Any]:
    """Import the database's driver, and return a function that opens a connection."""
    if database.is_postgres:
        import psycopg

        return partial(
            psycopg.connect,
            host=database.hosts[0],
            port=database.port,
            dbname=database.name,
            user=database.user,
            password=database.password,
            sslmode="verify-full",
            sslrootcert=database.ca_cert,
        )

    import urllib3  # noqa: F401  (docs/cluster.md advises importing it before a fork)

    import pyrqlite

    return partial(
        pyrqlite.connect,
        "https://" + ",".join(f"{host}:{database.port}" for host in database.hosts),
        user=database.user,
        password=database.password,
        ca_cert=database.ca_cert,
    )


class Job:
    """Runs the read and the write in separate transactions."""

    def __init__(self, database: Database) -> None:
        self._connect = connector(database)
        self._connection: Any = None
        self._placeholder = "%s" if database.is_postgres else "?"

    def read(self) -> str:
        """Return the account's name."""
        if self._connection is None:
            self._connection = self._connect()

        query = f"SELECT name, visits FROM account WHERE id = {self._placeholder}"
        name, _ = self._connection.execute(query, [1]).fetchone()
        self._connection.commit()
        return name

    def write(self) -> None:
        """Add a visit, and count it in the account."""
        insert = f"INSERT INTO visit (account_id) VALUES ({self._placeholder})"
        update = f"UPDATE account SET visits = visits + 1 WHERE id = {self._placeholder}"
        self._connection.execute(insert, [1])
        self._connection.execute(update, [1])
        self._connection.commit()
