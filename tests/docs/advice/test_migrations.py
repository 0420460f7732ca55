"""Follow the advice about Django's and Alembic's migrations, and compare the rows on every node."""

import shutil
import sqlite3
import subprocess
import sys
import textwrap
from contextlib import closing, nullcontext
from pathlib import Path

import pytest

from tests.support.advice import (
    BOOKS,
    assert_library_is_intact,
    assert_rows,
    cascading_writer,
    connect,
    run_command,
)
from tests.support.node_contents import execute
from tests.support.rqlited import RqlitedCluster

pytestmark = [pytest.mark.slow, pytest.mark.cluster]

ALEMBIC_ENV = """
import logging

from alembic import context
from sqlalchemy import create_engine

logging.basicConfig()
if context.is_offline_mode():
    context.configure(url={url!r})
    context.run_migrations()
else:
    with create_engine({url!r}).connect() as connection:
        context.configure(connection=connection, transactional_ddl=True)
        with context.begin_transaction():
            context.run_migrations()
"""
REVISION = """
from alembic import op

revision = "first"
down_revision = None

def upgrade():
"""
REBUILD = """
op.execute("CREATE TABLE new_author (id INTEGER PRIMARY KEY, name TEXT NOT NULL)")
op.execute("INSERT INTO new_author SELECT * FROM author")
op.drop_table("author")
op.rename_table("new_author", "author")
"""
DATA_MIGRATION = """
from django.db import migrations

def add_book(apps, editor):
    editor.execute("INSERT INTO book VALUES (30, 2)")

class Migration(migrations.Migration):
    operations = [migrations.RunPython(add_book, migrations.RunPython.noop)]
"""


def run_module(command: str) -> subprocess.CompletedProcess[str]:
    arguments = [sys.executable, "-m", *command.split()]
    result = subprocess.run(arguments, capture_output=True, text=True, check=False)
    assert result.returncode == 0, result.stderr
    return result


def write_revision(
    cluster: RqlitedCluster, body: str, *, options: str = "", scheme: str = "rqlite"
) -> None:
    url = f"{scheme}://{cluster.leader().http_address}{options}"
    Path("alembic.ini").write_text("[alembic]\nscript_location = .\n")
    Path("env.py").write_text(ALEMBIC_ENV.format(url=url))

    Path("versions").mkdir()
    Path("versions/first.py").write_text(REVISION + textwrap.indent(body, "    "))


def test_fake_skips_a_data_migration(cluster: RqlitedCluster, tmp_path: Path) -> None:
    """The schema matches `sqlmigrate` whether or not the migration has run."""
    host, port = cluster.leader().http_address.split(":")
    databases = {"default": {"ENGINE": "django_rqlite", "HOST": host, "PORT": port}}
    Path("settings.py").write_text(f"DATABASES = {databases}\nINSTALLED_APPS = ['shop']\n")
    Path("shop/migrations").mkdir(parents=True)
    Path("shop/migrations/__init__.py").touch()
    Path("shop/migrations/0001_book.py").write_text(DATA_MIGRATION)

    with cascading_writer(cluster, tmp_path):
        assert "INSERT" not in run_module("django sqlmigrate shop 0001 --settings settings").stdout
        run_module("django migrate --fake shop 0001 --settings settings")
        run_module("django migrate --settings settings")
        assert_library_is_intact(cluster)

        run_module("django migrate --fake shop zero --settings settings")
        run_module("django migrate --settings settings")

    assert_rows(cluster, "SELECT * FROM book", [*BOOKS, (30, 2)])


def test_stamp_an_applied_revision(cluster: RqlitedCluster, tmp_path: Path) -> None:
    insert = "INSERT INTO book (author) VALUES (2)"
    write_revision(cluster, f"op.execute({insert!r})")
    execute(cluster, insert)

    with cascading_writer(cluster, tmp_path):
        run_module("alembic stamp first")
        run_module("alembic upgrade head")

    assert_rows(cluster, "SELECT * FROM book", [*BOOKS, (21, 2)])


def test_revision_with_foreign_keys_off(cluster: RqlitedCluster, tmp_path: Path) -> None:
    write_revision(cluster, REBUILD, options="?foreign_keys=off")

    with cascading_writer(cluster, tmp_path):
        run_module("alembic upgrade head")

    assert_library_is_intact(cluster)


@pytest.mark.parametrize("supplies_key", [False, True])
def test_replace_a_parent(cluster: RqlitedCluster, supplies_key: bool) -> None:
    delete = "DELETE FROM author WHERE name = 'bob'"
    insert = "INSERT INTO author (name) VALUES ('rob')"
    move = "UPDATE book SET author = (SELECT id FROM author WHERE name = 'rob') WHERE author = 2"

    def upgrade(*statements: str) -> None:
        shutil.rmtree("versions", ignore_errors=True)
        body = "\n".join(f"op.execute({sql!r})" for sql in statements)
        write_revision(cluster, body, options="?foreign_keys=on", scheme="sqlite+rqlite")
        run_module("alembic upgrade head")

    with pytest.raises(AssertionError, match="Supply the keys of all new rows, or move"):
        upgrade(delete, insert, move)
    assert_library_is_intact(cluster)

    if supplies_key:
        upgrade(delete, "INSERT INTO author VALUES (2, 'rob')")
    else:
        upgrade(insert, move, delete)

    books = "SELECT book.id, name FROM book JOIN author ON author.id = author ORDER BY 1"
    assert_rows(cluster, books, [(10, "ann"), (20, "rob")])


def test_list_orphans_after_a_revision(cluster: RqlitedCluster, tmp_path: Path) -> None:
    body = """
        with op.get_context().autocommit_block():
            op.execute("DELETE FROM author WHERE id = 1")
    """
    write_revision(cluster, body)

    with cascading_writer(cluster, tmp_path), connect(cluster) as connection:
        assert "PRAGMA foreign_key_check" in run_module("alembic upgrade head").stderr
        orphans = connection.execute("PRAGMA foreign_key_check").fetchall()

    assert orphans == [("book", 10, "author", 0)]
    assert_rows(cluster, "SELECT * FROM book", BOOKS)


@pytest.mark.parametrize("same_connection", [False, True])
def test_offline_script(cluster: RqlitedCluster, tmp_path: Path, same_connection: bool) -> None:
    write_revision(cluster, REBUILD)
    script = run_module("alembic upgrade head --sql").stdout

    with cascading_writer(cluster, tmp_path), connect(cluster) as first, connect(cluster) as second:
        first.execute("PRAGMA foreign_keys = OFF")
        connection = first if same_connection else second
        connection.executescript(script)

    assert_rows(cluster, "SELECT * FROM book", BOOKS if same_connection else [])


@pytest.mark.parametrize("scheme", ["rqlite", "sqlite+rqlite"])
def test_recreate_a_trigger_after_a_batch(
    cluster: RqlitedCluster, tmp_path: Path, scheme: str
) -> None:
    """`sqlite+rqlite://` commits the DROP at once, so another client's write misses the trigger."""
    trigger = "CREATE TRIGGER debut AFTER INSERT ON author BEGIN INSERT INTO book VALUES (30, NEW.id); END"
    execute(cluster, trigger)
    body = f"""
        import pyrqlite

        op.execute("DROP TRIGGER debut")

        other = pyrqlite.connect({cluster.leader().url!r}, autocommit=True)
        other.execute("INSERT INTO author VALUES (3, 'eve')")
        other.close()

        with op.batch_alter_table("author", recreate="always") as batch:
            batch.alter_column("name", nullable=False)
        op.execute({trigger!r})
    """
    write_revision(cluster, body, scheme=scheme)

    with cascading_writer(cluster, tmp_path):
        run_module("alembic upgrade head")

    expected = [*BOOKS, (30, 3)] if scheme == "rqlite" else BOOKS
    assert_rows(cluster, "SELECT * FROM book", expected)


@pytest.mark.parametrize("is_complete", [True, False])
def test_keep_clauses_with_copy_from(
    cluster: RqlitedCluster, tmp_path: Path, is_complete: bool
) -> None:
    """A column that is missing from the `Table` is dropped."""
    execute(
        cluster,
        "CREATE TABLE shelf (id INTEGER PRIMARY KEY ON CONFLICT IGNORE, name TEXT COLLATE NOCASE, note TEXT)",
        "CREATE TABLE slot (shelf REFERENCES shelf ON DELETE CASCADE)",
        "INSERT INTO shelf VALUES (1, 'top', 'dusty')",
        "INSERT INTO slot VALUES (1)",
    )
    body = f"""
        import sqlalchemy as sa

        key = sa.Column("id", sa.Integer, primary_key=True, sqlite_on_conflict_primary_key="IGNORE")
        table = sa.Table("shelf", sa.MetaData(), key, sa.Column("name", sa.Text(collation="NOCASE")))
        if {is_complete}:
            table.append_column(sa.Column("note", sa.Text))

        with op.batch_alter_table("shelf", copy_from=table) as batch:
            batch.alter_column("name", type_=sa.String(20, collation="NOCASE"))
    """
    write_revision(cluster, body)

    with cascading_writer(cluster, tmp_path):
        run_module("alembic upgrade head")
        execute(cluster, "INSERT INTO shelf (id, name) VALUES (1, 'ignored')")

    expected = (1, "top", "dusty") if is_complete else (1, "top")
    assert_rows(cluster, "SELECT * FROM shelf WHERE name = 'TOP'", [expected])
    assert_rows(cluster, "SELECT * FROM slot", [(1,)])


def test_pass_a_default_that_suits_the_new_type(cluster: RqlitedCluster, tmp_path: Path) -> None:
    execute(cluster, "ALTER TABLE author ADD active TEXT DEFAULT 'true'")
    body = """
        import sqlalchemy as sa

        with op.batch_alter_table("author") as batch:
            batch.alter_column("active", type_=sa.Boolean, server_default=sa.true())
    """
    write_revision(cluster, body)

    with cascading_writer(cluster, tmp_path):
        run_module("alembic upgrade head")
        execute(cluster, "INSERT INTO author (id) VALUES (3)")

    assert_rows(cluster, "SELECT id, +active FROM author", [(1, 1), (2, 1), (3, 1)])
    assert_rows(cluster, "SELECT * FROM book", BOOKS)


@pytest.mark.parametrize("in_migration", [True, False])
def test_correct_a_foreign_key(cluster: RqlitedCluster, tmp_path: Path, in_migration: bool) -> None:
    """The correction needs a rebuild, whose DROP cascades outside a `migration()` block."""
    with closing(sqlite3.connect("library.db")) as database:
        database.executescript("""
            CREATE TABLE loan (id INTEGER PRIMARY KEY, book REFERENCES old_book);
            CREATE TABLE fee (loan REFERENCES loan ON DELETE CASCADE);
            INSERT INTO loan VALUES (1, 10);
            INSERT INTO fee VALUES (1);
        """)
    run_command(f"pyrqlite load {cluster.leader().url} library.db --yes")

    with cascading_writer(cluster, tmp_path), connect(cluster) as connection:
        block = connection.migration() if in_migration else nullcontext()
        with connection.transaction(), block:
            connection.execute(
                "CREATE TABLE new_loan (id INTEGER PRIMARY KEY, book REFERENCES book)"
            )
            connection.execute("INSERT INTO new_loan SELECT * FROM loan")
            connection.execute("DROP TABLE loan")
            connection.execute("ALTER TABLE new_loan RENAME TO loan")

    assert_rows(cluster, "SELECT * FROM loan", [(1, 10)])
    assert_rows(cluster, "SELECT * FROM fee", [(1,)] if in_migration else [])


@pytest.mark.parametrize("scheme", ["rqlite", "sqlite+rqlite"])
def test_keep_an_index_and_a_check(cluster: RqlitedCluster, tmp_path: Path, scheme: str) -> None:
    """`sqlite+rqlite://` commits the DROP at once, so another client can store a duplicate."""
    index = "CREATE UNIQUE INDEX one_name ON author (upper(name))"
    execute(cluster, index, "ALTER TABLE author ADD age INTEGER CHECK (age > 0)")
    body = f"""
        import pyrqlite
        import sqlalchemy as sa

        op.drop_index("one_name")

        other = pyrqlite.connect({cluster.leader().url!r}, autocommit=True)
        other.execute("INSERT OR IGNORE INTO author (name) VALUES ('ANN')")
        other.close()

        with op.batch_alter_table("author", table_args=[sa.CheckConstraint("age > 0")]) as batch:
            batch.alter_column("name", nullable=False)
        op.execute({index!r})
    """
    write_revision(cluster, body, scheme=scheme)
    command = [sys.executable, "-m", "alembic", "upgrade", "head"]

    with cascading_writer(cluster, tmp_path):
        result = subprocess.run(command, capture_output=True, text=True, check=False)
        execute(cluster, "INSERT OR IGNORE INTO author (name, age) VALUES ('eve', -1)")

    names = [("ann",), ("bob",)]
    if scheme == "rqlite":
        assert result.returncode == 0, result.stderr
    else:
        assert "UNIQUE constraint failed" in result.stderr
        names.append(("ANN",))

    assert_rows(cluster, "SELECT name FROM author ORDER BY id", names)
    assert_rows(cluster, "SELECT * FROM book", BOOKS)
