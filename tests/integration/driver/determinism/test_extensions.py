"""The driver leaves extensions' shadow tables alone, and keeps their random values off the nodes."""

from collections.abc import Iterator, Sequence
from contextlib import closing
from pathlib import Path
from types import SimpleNamespace

import apsw.sqlite_extra
import pytest

import pyrqlite
from pyrqlite import Connection, NotSupportedError, ProgrammingError, sqlite3
from pyrqlite._sql.analyze import analysis_sql
from pyrqlite._sql.statement import parse
from pyrqlite.admin import verify
from tests.support.clients import as_process
from tests.support.node_contents import post, replay, rows, snapshot, wait_for_replication
from tests.support.rqlited import NodeOptions, RqlitedCluster, RqlitedNode
from tests.support.servers import ClusterFactory, RunningServer

sqlite_vec = pytest.importorskip("sqlite_vec")
VEC0 = str(next(Path(sqlite_vec.__file__).parent.glob("vec0.*")))
NOTES = """
    CREATE TABLE note (id INTEGER PRIMARY KEY, title TEXT UNIQUE);
    CREATE VIRTUAL TABLE near USING vec0(id TEXT PRIMARY KEY, e float[2], tag TEXT, +body TEXT);
    INSERT INTO note VALUES (1, 'tea');
    INSERT INTO near VALUES ('tea', '[1, 0]', 'drink', 'green');
"""
TRACKED = "SELECT DISTINCT tbl_name FROM sqlite_schema WHERE type = 'trigger' ORDER BY 1"


@pytest.fixture
def connection() -> Iterator[Connection]:
    paths = [VEC0, *map(apsw.sqlite_extra.path, ["spellfix", "uint", "vec1"])]
    embedded = {"extensions_path": ",".join(paths)}
    with closing(pyrqlite.connect(":memory:", autocommit=True, embedded=embedded)) as opened:
        yield opened


@pytest.mark.every_case
@pytest.mark.parametrize(
    ("module", "own_table", "shadow"),
    [
        ("vec0(e float[2], tag TEXT, +body TEXT)", "v_vectors", "v_metadatatext00"),
        ("vec1", "v_vocab", "v_base"),
        ("spellfix1", "v_vocabulary", "v_vocab"),
    ],
)
def test_only_the_applications_tables_are_tracked(
    connection: Connection, module: str, own_table: str, shadow: str
) -> None:
    connection.executescript(f"""
        CREATE VIRTUAL TABLE V USING {module};
        CREATE TABLE {own_table} (a);
        CREATE TABLE w{shadow[1:]} (a);
    """)
    connection.admin.track()

    tracked = [name for (name,) in connection.execute(TRACKED) if not name.startswith("_")]
    assert tracked == [own_table, f"w{shadow[1:]}"]
    with pytest.raises(ProgrammingError, match="cannot be tracked"):
        connection.admin.track(shadow)


@pytest.fixture
def cluster(cluster_factory: ClusterFactory) -> RqlitedCluster:
    started = cluster_factory(options=NodeOptions(extra=("-extensions-path", VEC0)))
    with closing(pyrqlite.connect(started.leader().url, autocommit=True)) as connection:
        connection.executescript(NOTES)
    return started


def restart_from_snapshot(cluster: RqlitedCluster, nodes: Sequence[RqlitedNode]) -> None:
    """Restart nodes, so that they list the shadow tables of `vec0` as ordinary tables."""
    wait_for_replication(cluster)
    for node in nodes:
        snapshot(node)
    replay(cluster, nodes)

    kind = "SELECT type FROM pragma_table_list('near_rowids')"
    assert [rows(node, kind) for node in nodes] == [[("table",)]] * len(nodes)


@pytest.mark.cluster
@pytest.mark.slow
@pytest.mark.before(10, 3, reason="newer nodes know the shadow tables after a restart")
def test_restart_changes_no_tracking(cluster: RqlitedCluster) -> None:
    with closing(pyrqlite.connect(cluster.leader().url, autocommit=True)) as connection:
        connection.admin.track()
        connection.execute("INSERT INTO note VALUES (2, 'rain')")
    version = rows(cluster.leader(), "PRAGMA schema_version")

    restart_from_snapshot(cluster, cluster.nodes)
    with closing(pyrqlite.connect(cluster.leader().url, **as_process(1))) as connection:
        connection.execute("INSERT INTO note VALUES (3, 'snow')")
        connection.execute("INSERT INTO near VALUES ('snow', '[0, 1]', 'weather', 'white')")
        assert connection.execute("SELECT count(*) FROM near_rowids").fetchall() == [(2,)]
        connection.commit()

    assert rows(cluster.leader(), "PRAGMA schema_version") == version


@pytest.mark.cluster
@pytest.mark.slow
@pytest.mark.before(10, 3, reason="newer nodes know the shadow tables after a restart")
def test_restarted_node_keeps_the_same_statistics(cluster: RqlitedCluster) -> None:
    restart_from_snapshot(cluster, cluster.followers()[:1])
    post(cluster.leader(), "/db/execute?transaction", [analysis_sql(parse("ANALYZE"))])
    wait_for_replication(cluster)

    measured = [rows(node, "SELECT tbl FROM sqlite_stat1 ORDER BY 1") for node in cluster.nodes]
    assert ("note",) in measured[0]
    assert measured == [measured[0]] * 3


@pytest.mark.cluster
@pytest.mark.slow
def test_verify_does_not_advise_tracking_a_shadow_table(
    cluster: RqlitedCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    def write_without_the_driver(seconds: float) -> None:
        statements = [
            "INSERT INTO note VALUES (2, 'snow')",
            "INSERT INTO near VALUES ('snow', '[0, 1]', 'weather', 'white')",
        ]
        post(cluster.leader(), "/db/execute?transaction", statements)

    monkeypatch.setattr(
        "pyrqlite.admin._verify.untracked_writes.time",
        SimpleNamespace(sleep=write_without_the_driver),
    )

    assert verify(cluster.leader().url, watch=1).untracked == ["note"]


@pytest.mark.every_case
@pytest.mark.parametrize(
    "call", ["ulid()", "ULID_bytes()", "ulid_with_prefix('a')", "CreateUUID()"]
)
def test_random_default_is_refused(connection: Connection, call: str) -> None:
    connection.execute(f"CREATE TABLE item (id DEFAULT ({call}), name)")

    with pytest.raises(NotSupportedError, match="different value on every node"):
        connection.execute("INSERT INTO item (name) VALUES ('tea')")


def test_training_is_refused(connection: Connection) -> None:
    connection.executescript("CREATE TABLE sample (e); CREATE TABLE model (body)")

    with pytest.raises(NotSupportedError, match="different value on every node"):
        connection.execute("INSERT INTO model VALUES ((SELECT vec1_train(e) FROM sample))")


def test_missing_module_names_the_flag(server: RunningServer) -> None:
    with closing(sqlite3.connect(server.url)) as connection:
        connection.enable_load_extension(True)
        sqlite_vec.load(connection)

        with pytest.raises(
            sqlite3.OperationalError, match=r"no such module: vec0 .*-extensions-path"
        ):
            connection.execute("CREATE VIRTUAL TABLE near USING vec0(e float[2])")
        with pytest.raises(sqlite3.OperationalError, match=r"vec_version .*-extensions-path"):
            connection.execute("SELECT vec_version()")


def test_migration_beside_a_trigger_that_writes_vectors(connection: Connection) -> None:
    connection.executescript("""
        CREATE TABLE note (id INTEGER PRIMARY KEY, embedding BLOB);
        CREATE VIRTUAL TABLE near USING vec0(embedding float[2]);
        CREATE TRIGGER index_note AFTER INSERT ON note BEGIN
            INSERT INTO near (rowid, embedding) VALUES (new.id, new.embedding);
        END;
        CREATE TABLE tag (id INTEGER PRIMARY KEY, label TEXT);
        INSERT INTO tag VALUES (1, 'tea');
    """)

    with connection.transaction():
        connection.execute("ALTER TABLE tag ADD COLUMN rank INTEGER")
        connection.execute("UPDATE tag SET rank = 0")
        connection.execute("ALTER TABLE tag RENAME COLUMN label TO name")
        for rank in range(1, 21):
            connection.execute("INSERT INTO tag (name, rank) VALUES ('new', ?)", [rank])

    assert connection.execute("SELECT count(name), sum(rank) FROM tag").fetchall() == [(21, 210)]


@pytest.mark.every_case
@pytest.mark.parametrize("constraint", ["PRIMARY KEY", "UNIQUE"])
def test_insert_into_an_index_with_the_servers_collation(
    connection: Connection, constraint: str
) -> None:
    connection.execute(f"CREATE TABLE release (name TEXT COLLATE uint {constraint})")

    with connection.transaction():
        connection.execute("INSERT INTO release VALUES ('v10')")
        connection.execute("INSERT INTO release VALUES ('v9')")
        with pytest.raises(pyrqlite.IntegrityError):
            connection.execute("INSERT INTO release VALUES ('v09')")

    names = connection.execute("SELECT name FROM release ORDER BY name").fetchall()
    assert names == [("v9",), ("v10",)]


def test_file_of_a_node_is_not_stored(connection: Connection) -> None:
    connection.execute("CREATE TABLE image (body)")

    with pytest.raises(NotSupportedError, match="different value on every node"):
        connection.execute("INSERT INTO image VALUES (readfile('icon.png'))")

    connection.create_function("readfile", 1, str.encode)
    connection.execute("INSERT INTO image VALUES (readfile('icon.png'))")
    assert connection.execute("SELECT body FROM image").fetchall() == [(b"icon.png",)]
