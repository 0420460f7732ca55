"""Reads: column metadata, exact values, and retries after lossy responses."""

import re
from contextlib import suppress
from typing import Any

import pytest

from pyrqlite import DatabaseError, DataError, InterfaceError, OperationalError, ProgrammingError
from pyrqlite._database.state.cursor_result import CursorResult
from pyrqlite._engine.engine_session import EngineSession
from pyrqlite._engine.execute import execute
from pyrqlite._plan.binding.system_table_names import VERSIONS, create
from tests.support.canned_nodes import (
    LocalNode,
    Nodes,
    options_of,
    results,
    session,
    without_outside_changes,  # noqa: F401
)


class QueryRunner:
    """Runs queries against a local node, in a single session."""

    def __init__(self, local: LocalNode) -> None:
        self.local = local
        self.session: EngineSession = session(local.schema())
        self.targets: list[str] = []

    def cursor_result(self, sql: str, values: Any = (), **options: Any) -> CursorResult:
        nodes = Nodes(*[self.local] * 9)
        flow = execute(self.session, sql, values, options_of(self.session, **options))
        del self.local.requests[:]
        try:
            from pyrqlite._runner import run

            return run(flow, nodes.send, nodes.slept.append)
        finally:
            self.targets = [sent.request.target for sent in nodes.sent]

    def rows(self, sql: str, values: Any = (), **options: Any) -> list[Any]:
        return list(self.cursor_result(sql, values, **options).rows)

    @property
    def statements(self) -> list[int]:
        """The number of statements in each request of the last query."""
        return [len(request) for request in self.local.requests]


ODD: list[Any] = [None, 1, 1.0, "x", b"\x00\xff", 2, "2024-01-01", "[1]", "\ufffd", 1e300, b""]


def test_repeated_reads_return_exact_values() -> None:
    declared = ["", "TEXT", "DATE", "BOOLEAN", "REAL", "BLOB", "INTEGER"]
    for kind in declared:
        runner = QueryRunner(LocalNode(f"CREATE TABLE t (id INTEGER PRIMARY KEY, v {kind})"))
        for number, value in enumerate(ODD):
            runner.local.database.execute("INSERT INTO t(v) VALUES (?)", (value,))
            stored = runner.local.database.execute(
                "SELECT v FROM t WHERE id = ?", (number + 1,)
            ).get
            for sql in ("SELECT v FROM t WHERE id = ?", "SELECT * FROM t WHERE id = ?"):
                for _ in range(3):
                    found = runner.rows(sql, (number + 1,))[0][-1]
                    assert (found, type(found)) == (stored, type(stored))


def test_names_and_types_are_the_same_in_every_form() -> None:
    runner = QueryRunner(
        LocalNode("CREATE TABLE t (a, b TEXT, c)", "INSERT INTO t VALUES (1, 'x', 2.5)")
    )
    for sql, expected in (
        ("SELECT a, b, c FROM t", [("a", ""), ("b", "text"), ("c", "")]),
        ("SELECT a AS x, b 'y' FROM t", [("x", ""), ("y", "text")]),
        ("SELECT 1, a + 1, 'x' FROM t", [("1", ""), ("a + 1", ""), ("'x'", "")]),
        ("SELECT max(c) FROM t", [("max(c)", "")]),
    ):
        assert [runner.cursor_result(sql).columns for _ in range(3)] == [expected] * 3


def test_postfix_operators_are_not_aliases() -> None:
    runner = QueryRunner(LocalNode("CREATE TABLE t (a)", "INSERT INTO t VALUES (NULL)"))
    for sql, expected in (
        ("SELECT a ISNULL FROM t", 1),
        ("SELECT a NOTNULL FROM t", 0),
        ("SELECT a NOT NULL FROM t", 0),
        ("SELECT a IS NULL FROM t", 1),
        ("SELECT a COLLATE NOCASE FROM t", None),
    ):
        for _ in range(3):
            assert runner.rows(sql) == [(expected,)], sql


def test_columns_of_tables_need_one_statement() -> None:
    runner = QueryRunner(
        LocalNode("CREATE TABLE t (a INTEGER, b TEXT)", "INSERT INTO t VALUES (1, 'x')")
    )
    for _ in range(2):
        assert runner.rows("SELECT a, b FROM t") == [(1, "x")]
        assert runner.statements == [1]


def test_tables_created_by_other_clients_need_one_statement() -> None:
    runner = QueryRunner(LocalNode())
    runner.local.database.execute("CREATE TABLE t (a INTEGER); INSERT INTO t VALUES (1)")
    assert runner.rows("SELECT a FROM t") == [(1,)]
    runner.session.database.schema_cache.expire()  # normally expires after a minute
    for _ in range(2):
        assert runner.rows("SELECT a FROM t") == [(1,)]
    assert runner.statements == [1]


@pytest.mark.parametrize(
    ("sql", "is_by_key"),
    [
        ("SELECT id, a, b FROM t WHERE id = ?", True),
        ('SELECT "t"."b" AS x, t.A y FROM main."t" WHERE "t"."id" = ? LIMIT 21', True),
        ("SELECT a FROM t WHERE id = ? OR id > 1", False),
        ("SELECT b AS x FROM t WHERE id = ? AND x IS NOT 5", False),
        ("SELECT DISTINCT 1 = id, a FROM t WHERE id = ?", False),
        ("SELECT DISTINCT a FROM t WHERE id = ? OR 1", False),
        ("SELECT a FROM t WHERE id = ? OR 1 ORDER BY 1", False),
        ("SELECT a FROM t WHERE id = ? OR 1 GROUP BY 1", False),
        ("SELECT b, id + 1 FROM t WHERE id = ?", False),
        ("SELECT a FROM t WHERE a = ?", False),
    ],
)
def test_rows_by_key(sql: str, is_by_key: bool) -> None:
    runner = QueryRunner(LocalNode("CREATE TABLE t (id INTEGER PRIMARY KEY, a TEXT, b REAL)"))
    rows: list[tuple[Any, ...]] = [
        (1, "x", 1.0),
        (2, b"\x00", float("inf")),
        (3, None, "text"),
        (4, '["41"]', -2.5),
    ]
    runner.local.database.executemany("INSERT INTO t VALUES (?, ?, ?)", [*rows, (5, "x", 1)])
    for key in range(1, 7):
        expected = runner.local.database.execute(sql, (key,)).fetchall()
        assert runner.rows(sql, (key,)) == expected
        assert [len(request) for request in runner.local.requests] == [1]
        assert runner.local.requests[0][0].startswith("SELECT schema_version") is is_by_key


@pytest.mark.parametrize("key", [1, 2])
def test_a_read_by_key_notices_a_new_schema(key: int) -> None:
    runner = QueryRunner(
        LocalNode("CREATE TABLE t (id INTEGER PRIMARY KEY, a, b)", "INSERT INTO t VALUES (1, 2, 3)")
    )
    sql = "SELECT a FROM t WHERE id = ?"
    runner.rows(sql, (key,))
    runner.local.database.execute("ALTER TABLE t DROP COLUMN a")
    with pytest.raises(ProgrammingError, match="no such column: a"):
        runner.rows(sql, (key,))


@pytest.mark.parametrize("blob", [b"\x00\xff", b"\x00", b"\x01", b"\x131"])
def test_blobs_in_columns_of_other_types(blob: bytes) -> None:
    runner = QueryRunner(LocalNode("CREATE TABLE t (a TEXT)"))
    runner.local.database.execute("INSERT INTO t VALUES ('x'), (?)", (blob,))
    assert runner.rows("SELECT a FROM t") == [("x",), (blob,)]
    assert runner.statements == [1]


@pytest.mark.parametrize("level", ["weak", "none"])
def test_table_recreated_by_another_client(level: str) -> None:
    runner = QueryRunner(
        LocalNode("CREATE TABLE t (a INTEGER PRIMARY KEY)", "INSERT INTO t VALUES (1)")
    )
    assert runner.cursor_result("SELECT a FROM t", level=level).columns == [("a", "integer")]
    for kind, value in (("DATE", "2024-01-02"), ("BLOB", b"\x00"), ("TEXT", b"\x00\xff")):
        runner.local.database.execute(f"DROP TABLE t; CREATE TABLE t (A {kind})")
        runner.local.database.execute("INSERT INTO t VALUES (?)", (value,))
        for _ in range(3):
            found = runner.cursor_result("SELECT a FROM t", level=level)
            assert (found.columns, found.rows) == ([("A", kind.lower())], [(value,)])
    assert len(runner.statements) == 1


def test_level_none_needs_no_schema() -> None:
    runner = QueryRunner(LocalNode("CREATE TABLE t (a TEXT)", "INSERT INTO t VALUES ('x')"))
    runner.session.database.schema_cache.expire()
    assert runner.rows("SELECT a FROM t", level="none") == [("x",)]
    assert ["level=none" in target for target in runner.targets] == [True]


def test_select_star_column_count_is_cached_and_refreshed() -> None:
    runner = QueryRunner(LocalNode("CREATE TABLE t (a, b)", "INSERT INTO t VALUES (1, 2)"))
    sql = "SELECT * FROM t, t AS u"
    assert runner.rows(sql) == [(1, 2, 1, 2)]
    assert runner.rows(sql) == [(1, 2, 1, 2)]
    assert len(runner.statements) == 1
    runner.local.database.execute("ALTER TABLE t ADD COLUMN c DEFAULT 3")
    assert runner.rows(sql) == [(1, 2, 3, 1, 2, 3)]
    runner.local.database.execute("ALTER TABLE t DROP COLUMN a")
    assert runner.rows(sql) == [(2, 3, 2, 3)]
    assert runner.rows(sql) == [(2, 3, 2, 3)]


@pytest.mark.parametrize(
    ("sql", "expected"),
    [
        ("SELECT window, a FROM w", (1, 2)),
        ("SELECT a, window FROM w", (2, 1)),
        ("SELECT a IS DISTINCT FROM 2, a FROM w", (0, 2)),
        ('SELECT a AS [from], a AS "group" FROM w', (2, 2)),
        ("SELECT count(*), count(*) FILTER (WHERE a > 5) FROM w", (1, 0)),
        ("SELECT DISTINCT a, window FROM w", (2, 1)),
        ("SELECT ALL a, window FROM w", (2, 1)),
        ("SELECT (SELECT 1, 2) = (1, 2), a FROM w", (1, 2)),
        ("SELECT w.*, a FROM w", (1, 2, 2)),
        ("SELECT 2*3, a*a FROM w", (6, 4)),
        ("VALUES (1, 'a,b', (2))", (1, "a,b", 2)),
        ("WITH x(a, b) AS (VALUES (1, 2)) SELECT * FROM x", (1, 2)),
        ("WITH x AS (SELECT 1), y AS (SELECT 2) SELECT * FROM x, y", (1, 2)),
        ("SELECT 1 LIMIT 1", (1,)),
        ("SELECT a FROM w ORDER BY a LIMIT ? OFFSET ?", (2,)),
        ("SELECT 1 UNION ALL SELECT 2 ORDER BY 1 LIMIT 1", (1,)),
    ],
)
def test_unusual_select_lists(sql: str, expected: tuple[Any, ...]) -> None:
    runner = QueryRunner(LocalNode("CREATE TABLE w (window, a)", "INSERT INTO w VALUES (1, 2)"))
    values = (1, 0) if "?" in sql else ()
    for _ in range(3):
        assert runner.rows(sql, values) == [expected]


class TestStrings:
    def test_genuine_replacement_characters_are_preserved(self) -> None:
        runner = QueryRunner(
            LocalNode("CREATE TABLE t (a)", "INSERT INTO t VALUES ('\ufffd'), (x'efbfbd')")
        )
        for _ in range(3):
            assert runner.rows("SELECT a FROM t") == [("\ufffd",), (b"\xef\xbf\xbd",)]

    def test_invalid_utf8(self) -> None:
        runner = QueryRunner(
            LocalNode("CREATE TABLE t (a, b)", "INSERT INTO t VALUES (1, CAST(x'41ff' AS TEXT))")
        )
        for sql in ("SELECT a, b FROM t", "SELECT a, b||'' AS b FROM t", "SELECT * FROM t"):
            for _ in range(3):
                with pytest.raises(OperationalError, match=r"UTF-8.*'b'"):
                    runner.rows(sql)
        assert runner.rows("SELECT a, CAST(b AS BLOB) FROM t") == [(1, b"A\xff")]

    def test_json_stays_text(self) -> None:
        runner = QueryRunner(LocalNode())
        for sql in (
            "SELECT json('[1]')",
            "SELECT json_array('a')",
            "SELECT json_object('a', 1) AS j",
        ):
            for _ in range(3):
                assert isinstance(runner.rows(sql)[0][0], str)

    def test_strings_resembling_blob_markers(self) -> None:
        runner = QueryRunner(LocalNode("CREATE TABLE t (a)"))
        texts = [
            '["41"]',
            '[["41"]]',
            '","',
            '["',
            '[["',
            "[",
            '"',
            ',["41"],',
            "\\",
            '\\"',
            '",["41"],"',
        ]
        texts += [b"\x41".hex(), "41"]
        runner.local.database.executemany("INSERT INTO t VALUES (?)", [(text,) for text in texts])
        for _ in range(3):
            assert runner.rows("SELECT a FROM t") == [(text,) for text in texts]
        runner.local.database.execute("INSERT INTO t VALUES (x'41')")
        assert runner.rows("SELECT a FROM t") == [*[(text,) for text in texts], (b"A",)]

    @pytest.mark.parametrize(
        "blob", [b"\x00", b"\x01", b"\x02", b"\x0b", b"\x131", b"\x17A", b"\x0c", b"", b"\x5b"]
    )
    def test_blobs_that_are_sqlites_binary_json(self, blob: bytes) -> None:
        runner = QueryRunner(LocalNode("CREATE TABLE t (a)"))
        runner.local.database.execute("INSERT INTO t VALUES (?), ('text')", (blob,))
        for sql in ("SELECT a FROM t", "SELECT * FROM t", "SELECT a FROM t ORDER BY rowid"):
            for _ in range(3):
                assert runner.rows(sql) == [(blob,), ("text",)]


class TestErrors:
    def test_query_errors(self) -> None:
        runner = QueryRunner(LocalNode("CREATE TABLE t (a)"))
        for _ in range(2):
            with pytest.raises(ProgrammingError, match="no such table: nope"):
                runner.rows("SELECT a FROM nope")
            with pytest.raises(ProgrammingError, match="no such column: b"):
                runner.rows("SELECT b FROM t")
            with pytest.raises(OperationalError, match="malformed JSON"):
                runner.rows("SELECT json('{')")

    def test_application_json_errors_are_raised(self) -> None:
        runner = QueryRunner(LocalNode("CREATE TABLE t (a)", "INSERT INTO t VALUES (x'ff')"))
        for _ in range(3):
            with pytest.raises(OperationalError, match="JSON cannot hold BLOB values"):
                runner.rows("SELECT json_group_array(a) FROM t")

    def test_application_column_count_error_is_raised(self) -> None:
        runner = QueryRunner(LocalNode())
        with pytest.raises(ProgrammingError, match="2 values for 1 columns"):
            runner.rows("WITH x(a) AS (SELECT 1, 2) SELECT a FROM x")

    def test_result_too_large_for_one_string(self) -> None:
        def refuse(sql: str, result: dict[str, Any]) -> dict[str, Any]:
            return {"error": "string or blob too big"} if "json_" in sql else result

        runner = QueryRunner(LocalNode("CREATE TABLE t (a)", tamper=refuse))
        with pytest.raises(DataError, match="LIMIT"):
            runner.rows("SELECT a FROM t")

    def test_fewer_results_than_statements(self) -> None:
        made = session()
        nodes = Nodes(results({"columns": ["1"], "types": [""]}))
        with pytest.raises(Exception, match="1 results for 3 statements"):
            nodes.play(execute(made, "VALUES (1)", None, options_of(made)))

    def test_constantly_changing_schema(self) -> None:
        counter = iter(range(100))

        def tamper(sql: str, result: dict[str, Any]) -> dict[str, Any]:
            if "_pyrqlite_q" in sql:
                return {"error": "table _pyrqlite_q has 9 values for 1 columns"}
            width = next(counter) + 1
            return {"columns": ["a"] * width, "types": [""] * width}

        runner = QueryRunner(LocalNode("CREATE TABLE t (a)", tamper=tamper))
        with pytest.raises(Exception, match="changed"):
            runner.rows("SELECT * FROM t")


class TestOptions:
    @pytest.mark.parametrize(
        "sql", ["SELECT a FROM t", "PRAGMA table_info(t)", "EXPLAIN SELECT 1", "SELECT 1"]
    )
    def test_level_and_freshness_go_with_every_request(self, sql: str) -> None:
        runner = QueryRunner(LocalNode("CREATE TABLE t (a)", "INSERT INTO t VALUES (1)"))
        for _ in range(2):
            runner.cursor_result(sql, (), level="none", freshness="2s", freshness_strict=True)
            assert runner.targets
            for target in runner.targets:
                assert target.startswith("/db/query?")
                assert "&level=none&freshness=2s&freshness_strict" in target

    @pytest.mark.parametrize(
        "sql",
        [
            "SELECT a FROM t",
            "SELECT a FROM missing",
            "SELECT abs(-9223372036854775807 - 1)",
            "PRAGMA table_info(t)",
            "EXPLAIN SELECT a FROM t",
        ],
    )
    def test_lagging_node_falls_back_to_the_leader(self, sql: str) -> None:
        runner = QueryRunner(LocalNode(create(VERSIONS), "CREATE TABLE t (a)"))
        runner.local.database.execute(f"INSERT INTO {VERSIONS} VALUES ('', 5)")
        for at_least, levels in ((5, ["none"]), (6, ["none", "linearizable"])):
            with suppress(DatabaseError):  # the leader's response may be an error too
                runner.cursor_result(sql, (), level="none", freshness="2s", at_least=at_least)
            requested = [re.findall("level=([a-z]+)", target)[0] for target in runner.targets]
            assert requested[:2] == levels
        with pytest.raises(InterfaceError, match="last_write"):
            runner.cursor_result(sql, (), at_least="5")

    def test_reads_are_retryable_and_use_the_timeout(self) -> None:
        runner = QueryRunner(LocalNode("CREATE TABLE t (a)"))
        nodes = Nodes(*[runner.local] * 2)
        flow = execute(runner.session, "SELECT 1", None, options_of(runner.session, timeout=1.25))
        from pyrqlite._runner import run

        run(flow, nodes.send)
        assert all(sent.request.kind.repeatable for sent in nodes.sent)
        assert {sent.request.timeout for sent in nodes.sent} == {1.25}

    def test_only_writes_can_be_queued(self) -> None:
        runner = QueryRunner(LocalNode())
        with pytest.raises(ProgrammingError, match="queued"):
            runner.cursor_result("SELECT 1", (), queue=True)


def test_empty_statement_sends_no_request() -> None:
    runner = QueryRunner(LocalNode())
    for sql in ("", "  ", "-- comment", ";", "/* */;"):
        assert runner.cursor_result(sql) == CursorResult()
        assert runner.targets == []


def test_names_in_a_long_query() -> None:
    """The query has more columns than a SQLite function accepts arguments."""
    width = 250
    columns = ", ".join(
        f"c{number} {'BLOB' if number % 7 == 0 else 'TEXT'}" for number in range(width)
    )
    runner = QueryRunner(LocalNode(f"CREATE TABLE t ({columns})"))
    values = [bytes([number]) if number % 7 == 0 else str(number) for number in range(width)]
    runner.local.database.execute(f"INSERT INTO t VALUES ({','.join('?' * width)})", values)
    for _ in range(3):
        assert runner.rows("SELECT * FROM t") == [tuple(values)]


def test_names_show_the_statement_as_written() -> None:
    """Placeholders are rewritten for some values, but column names must not show the rewrite."""
    runner = QueryRunner(LocalNode("CREATE TABLE t (a)", "INSERT INTO t VALUES (1)"))
    for value in ("x'6869'", float("inf"), "plain", 5):
        for sql, names in (
            ("SELECT typeof(?)", ["typeof(?)"]),
            ("SELECT length(?)", ["length(?)"]),
            ("SELECT nullif(?, ?)", ["nullif(?, ?)"]),
            ("SELECT ? AS x, ?", ["x", "?"]),
            ("SELECT a, ? FROM t", ["a", "?"]),
        ):
            for _ in range(3):
                columns = runner.cursor_result(sql, (value,) * sql.count("?")).columns or []
                assert [name for name, _ in columns] == names


def test_misspelled_option_is_named_among_valid_ones() -> None:
    with pytest.raises(TypeError, match="unknown statement option 'timout'"):
        options_of(session(), level="weak", timout=1)
