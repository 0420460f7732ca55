"""Follow the advice for Django, Tortoise and sqlite-vec, and compare the rows on every node."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

import pyrqlite
from tests.support.advice import (
    BOOKS,
    LIBRARY,
    assert_library_is_intact,
    assert_rows,
    cascading_writer,
    connect,
)
from tests.support.rqlited import NodeOptions, RqlitedCluster, running_cluster

pytestmark = [pytest.mark.slow, pytest.mark.cluster]

DJANGO_SITE = """
import sys

import django
from django.conf import settings
from django.db import connection, transaction
from django.test import Client
from django.urls import path

host, remedy = sys.argv[1:]
database = {"ENGINE": "django_rqlite", "HOST": host, "ATOMIC_REQUESTS": True}
if remedy == "immediate":
    database["OPTIONS"] = {"transaction_mode": "IMMEDIATE"}

settings.configure(DATABASES={"default": database}, ROOT_URLCONF=__name__, SECRET_KEY="test")
django.setup()

def view(request):
    connection.cursor().execute("DELETE FROM author WHERE id = 1")
    raise ZeroDivisionError

if remedy == "exempt-with-atomic":
    view = transaction.atomic(view)
if remedy.startswith("exempt"):
    view = transaction.non_atomic_requests(view)
urlpatterns = [path("", view)]

response = Client(raise_request_exception=False).get("/")
assert response.exc_info[0] is ZeroDivisionError, response.exc_info
"""
TORTOISE_PROGRAM = """
import sys

from tortoise import Model, Tortoise, fields, run_async

class Author(Model):
    id = fields.IntField(primary_key=True)

class Book(Model):
    id = fields.IntField(primary_key=True)
    writer = fields.ForeignKeyField("app.Author", source_field="author", on_delete=fields.CASCADE)

async def main():
    await Tortoise.init(db_url=sys.argv[1], modules={"app": [__name__]})
    await Author.filter(id=1).delete()

run_async(main())
"""
TORTOISE_MODELS = """
import os

from tortoise import Model, fields

CONFIG = {
    "connections": {"default": os.environ["DATABASE"]},
    "apps": {"blog": {"models": ["blog.models"], "migrations": "blog.migrations"}},
}

class Post(Model):
    id = fields.UUIDField(primary_key=True)
    title = fields.CharField(50)

class Vote(Model):
    post = fields.ForeignKeyField("blog.Post", on_delete=fields.CASCADE)
    voter = fields.CharField(20)
"""


@pytest.mark.parametrize("remedy", ["immediate", "exempt", "exempt-with-atomic"])
def test_view_that_fails(cluster: RqlitedCluster, tmp_path: Path, remedy: str) -> None:
    """With `non_atomic_requests` alone, the view's writes are not rolled back."""
    command = [sys.executable, "-c", DJANGO_SITE, cluster.leader().http_address, remedy]

    with cascading_writer(cluster, tmp_path):
        subprocess.run(command, check=True)

    assert_rows(cluster, "SELECT * FROM book", BOOKS[1:] if remedy == "exempt" else BOOKS)


@pytest.mark.parametrize("options", ["", "?foreign_keys=OFF"], ids=["default", "off"])
def test_tortoise_delete(cluster: RqlitedCluster, tmp_path: Path, options: str) -> None:
    """Tortoise leaves cascades to the database, so the option leaves an orphan."""
    pytest.importorskip("tortoise")
    Path("program.py").write_text(TORTOISE_PROGRAM)
    redirect = f"app.db={cluster.leader().url}"
    launcher = [sys.executable, "-m", "pyrqlite", "run", "--database", redirect, "--"]
    program = [sys.executable, "program.py", f"sqlite://app.db{options}"]

    with cascading_writer(cluster, tmp_path):
        subprocess.run([*launcher, *program], check=True)

    assert_rows(cluster, "SELECT id FROM author", [(2,)])
    assert_rows(cluster, "SELECT * FROM book", BOOKS if options else BOOKS[1:])


def test_tortoise_migrations(cluster: RqlitedCluster) -> None:
    """Only the rebuild of a parent table needs `foreign_keys=OFF`, and no step loses a row."""
    pytest.importorskip("tortoise")
    models = Path("blog/models.py")
    models.parent.mkdir()
    Path("blog/__init__.py").touch()
    models.write_text(TORTOISE_MODELS)

    redirect = f"app.db={cluster.leader().url}"
    launcher = [sys.executable, "-m", "pyrqlite", "run", "--database", redirect, "--"]
    tortoise = [*launcher, sys.executable, "-m", "tortoise", "-c", "blog.models.CONFIG"]

    def migrate(options: str = "") -> None:
        env = os.environ | {"DATABASE": f"sqlite://app.db{options}"}
        for command in ("makemigrations", "migrate"):
            subprocess.run([*tortoise, command], env=env, check=True)

    def assert_widened(tables: list[str]) -> None:
        query = "SELECT name FROM sqlite_schema WHERE sql LIKE '%VARCHAR(500)%' ORDER BY name"
        assert_rows(cluster, query, [(table,) for table in tables])
        assert_rows(cluster, "SELECT title, voter FROM post, vote", [("Hello", "ann")])

    migrate()
    with connect(cluster) as connection:
        connection.execute("INSERT INTO post (id, title) VALUES ('6f1e', 'Hello')")
        connection.execute("INSERT INTO vote (post_id, voter) VALUES ('6f1e', 'ann')")

    models.write_text(models.read_text().replace("CharField(20)", "CharField(500)"))
    migrate()
    assert_widened(["vote"])

    models.write_text(models.read_text().replace("CharField(50)", "CharField(500)"))
    with pytest.raises(subprocess.CalledProcessError):
        migrate()
    assert_widened(["vote"])

    migrate("?foreign_keys=OFF")
    assert_widened(["post", "vote"])


def reinsert(connection: pyrqlite.Connection, key: int, vector: str) -> None:
    connection.execute("DELETE FROM style WHERE rowid = ?", [key])
    connection.execute("INSERT INTO style (rowid, vector) VALUES (?, vec_int8(?))", [key, vector])


def test_delete_and_reinsert_a_vector(rqlited_binary: Path, tmp_path: Path) -> None:
    """Outside a transaction, a rejected vector loses the row."""
    sqlite_vec = pytest.importorskip("sqlite_vec")
    [extension] = Path(sqlite_vec.loadable_path()).parent.glob("vec0.*")
    flags = ("-extensions-path", str(extension))
    options = NodeOptions(foreign_keys=True, raft_timeout="1s", extra=flags)

    with (
        running_cluster(rqlited_binary, tmp_path, 3, options) as cluster,
        connect(cluster) as connection,
    ):
        connection.executescript(LIBRARY)
        connection.execute("CREATE VIRTUAL TABLE style USING vec0(vector int8[2])")
        reinsert(connection, 1, "[1,1]")
        reinsert(connection, 2, "[2,2]")

        with cascading_writer(cluster, tmp_path):
            with connection.transaction():
                reinsert(connection, 1, "[3,3]")

            with pytest.raises(pyrqlite.Error, match="Dimension"), connection.transaction():
                reinsert(connection, 1, "[4]")

            with pytest.raises(pyrqlite.Error, match="Dimension"):
                reinsert(connection, 2, "[4]")

        assert_rows(cluster, "SELECT rowid, vec_to_json(vector) FROM style", [(1, "[3,3]")])
        assert_library_is_intact(cluster)
