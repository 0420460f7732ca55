"""Start the servers with TLS and users, and create the tables."""

import os
import shutil
import sys
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, closing
from pathlib import Path
from urllib.parse import urlsplit

import psycopg

from benchmarks.cold.dbapi_job import connector
from benchmarks.cold.job import Database
from pyrqlite.local_cluster import find_rqlited
from tests.support.rqlited import TLSFiles, wait_until
from tests.support.secured import SecuredCluster, guide_users, running_secured_cluster

_USER = "app"


def start_secured_rqlite(stack: ExitStack) -> SecuredCluster:
    """Start three nodes as the TLS guide describes them."""
    if (binary := find_rqlited()) is None:
        sys.exit("this benchmark requires rqlited: put it on PATH, or set RQLITED_PATH")
    directory = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="benchmarks-")))
    return stack.enter_context(running_secured_cluster(binary, directory))


def secure_postgres(url: str, tls: TLSFiles) -> None:
    """Add the application's user to a running server, and require TLS and a password from it."""
    with psycopg.connect(url, autocommit=True) as connection:
        [(directory,)] = connection.execute("SHOW data_directory")
        owner = os.stat(directory)
        for source, name in [(tls.cert, "server.crt"), (tls.key, "server.key")]:
            copy = shutil.copy(source, Path(directory, name))
            os.chown(copy, owner.st_uid, owner.st_gid)

        rules = Path(directory, "pg_hba.conf")
        rules.write_text(f"hostssl all {_USER} all scram-sha-256\n{rules.read_text()}")
        connection.execute(f"CREATE USER {_USER} PASSWORD '{_password()}'")
        connection.execute("ALTER SYSTEM SET ssl = on")
        connection.execute("SELECT pg_reload_conf()")
        wait_until(
            lambda: connection.execute("SHOW ssl").fetchone() == ("on",),
            what="PostgreSQL has reloaded its configuration",
        )


def create_rqlite_database(cluster: SecuredCluster, tables: int) -> Database:
    """Fill an empty cluster, and return settings that list the leader last."""
    nodes = cluster.followers_first()
    database = Database(
        is_postgres=False,
        hosts=[node.host for node in nodes],
        port=nodes[0].http_port,
        name="app",
        user=_USER,
        password=_password(),
        ca_cert=str(cluster.tls.ca),
    )

    with closing(connector(database)()) as connection:
        connection.executescript(";".join(_schema(tables, "integer PRIMARY KEY AUTOINCREMENT")))
        connection.commit()
    return database


def create_postgres_database(url: str, tls: TLSFiles, tables: int) -> Database:
    """Create and fill a database on a server that `secure_postgres` has prepared."""
    address = urlsplit(url)
    database = Database(
        is_postgres=True,
        hosts=[address.hostname],
        port=address.port,
        name=f"tables_{tables}",
        user=_USER,
        password=_password(),
        ca_cert=str(tls.ca),
    )

    with psycopg.connect(url, autocommit=True) as connection:
        connection.execute(f"CREATE DATABASE {database.name} OWNER {_USER}")
    with connector(database)() as connection:
        connection.execute(";".join(_schema(tables, "bigserial PRIMARY KEY")))
    return database


def has_visits(database: Database, expected: int) -> bool:
    """Return whether both tables show the expected number of visits."""
    query = "SELECT visits, (SELECT count(*) FROM visit) FROM account"
    with closing(connector(database)()) as connection:
        return connection.execute(query).fetchall() == [(expected, expected)]


def _password() -> str:
    return next(user.password for user in guide_users() if user.username == _USER)


def _schema(tables: int, key_type: str) -> Iterator[str]:
    """Yield tables and indexes like Django's. A fifth of the tables refer to `account`."""
    yield f"CREATE TABLE account (id {key_type}, name text NOT NULL, visits integer NOT NULL)"
    yield f"CREATE TABLE visit (id {key_type}, account_id {_foreign_key('account')})"
    yield "CREATE INDEX visit_account_id ON visit (account_id)"
    yield "INSERT INTO account (name, visits) VALUES ('Ada', 0)"

    parent = "shop_model2"
    for number in range(2, tables):
        table = f"shop_model{number}"
        owner = "account" if number % 5 == 0 else parent
        columns = [
            f"id {key_type}",
            "slug varchar(50) NOT NULL UNIQUE",
            "title varchar(200) NOT NULL",
            "description text NOT NULL",
            "created timestamp NOT NULL",
            "modified timestamp NULL",
            "is_active bool NOT NULL",
            "quantity integer NOT NULL CHECK (quantity >= 0)",
            f"parent_id {_foreign_key(parent)}",
            f"owner_id {_foreign_key(owner)}",
        ]
        yield f"CREATE TABLE {table} ({', '.join(columns)})"
        yield f"CREATE INDEX {table}_parent_id ON {table} (parent_id)"
        yield f"CREATE INDEX {table}_owner_id ON {table} (owner_id)"
        parent = table


def _foreign_key(table: str) -> str:
    return f"bigint NULL REFERENCES {table} (id) DEFERRABLE INITIALLY DEFERRED"
