"""Run recorded statements through the driver and on plain SQLite (the oracle), side by side.

| mode        | transactions                                                                    |
|-------------|---------------------------------------------------------------------------------|
| autocommit  | only those that a test begins                                                   |
| transaction | one for each block that writes; a no-op UPDATE sends its queries to the sandbox |
| sqlite3     | `pyrqlite.sqlite3` begins one at a write, and it lasts for 25 statements        |

After each commit, the node's file is compared with the oracle's. After a write that differs, the node is given the
oracle's data, so that one difference does not cause others.
"""

import io
import itertools
import json
import re
import warnings
from contextlib import closing, suppress
from pathlib import Path
from types import ModuleType
from typing import Any, NamedTuple

import pyrqlite
import pyrqlite.sqlite3
from pyrqlite._sql.identifiers import quote_name
from tests.conformance.sqlite_replay.compare import (
    DML,
    Result,
    compare,
    server_explains,
    typed_rows,
    without_random_suffix,
)
from tests.conformance.sqlite_replay.record import Event
from tests.support.rqlited import RqlitedNode

MODES = ("autocommit", "transaction", "sqlite3")
_CONTROL = {"BEGIN", "COMMIT", "END", "ROLLBACK", "SAVEPOINT", "RELEASE"}
_VOLATILE = re.compile(
    r"(?i)\brandom(blob)?\s*\(|current_(time|date)|'now'|localtime|'utc'|'subsec\w*'\)|(date|time|day|epoch)\(\)"
)
_SETTING = re.compile(r"(?i)^\s*pragma\s+(foreign_keys|recursive_t|legacy|case_s)\w*\s*=")
_COUNTS_SYSTEM_TABLES = re.compile(
    r"(?is)(^INSERT.*|(oid|rowid|count\(\*)\)? from )sqlite_(master|schema)"
)
_COUNTER_WARNING = re.compile(r"DeterminismWarning.*(changes|last_insert_rowid)\(\)")
_INDEX_TABLE = re.compile("_(data|idx|segdir|segments|stat|node|parent|rowid)$")
_OBJECTS = "SELECT type, name, sql FROM {}.sqlite_master WHERE name NOT LIKE 'sqlite%' ORDER BY type != 'table'"


class Difference(NamedTuple):
    kind: str
    test: str
    detail: str


class Replay:
    """One test file in one mode. `apsw` is the module whose SQLite version is the server's."""

    def __init__(self, mode: str, node: RqlitedNode, apsw: ModuleType, folder: Path) -> None:
        self.statements = 0
        self.differences: list[Difference] = []
        self._mode, self._node, self._apsw = mode, node, apsw
        self._paths = (folder / str(number) for number in itertools.count())
        self._oracle: Any = apsw.Connection(":memory:")
        self._driver: Any = None
        self._settings: dict[str, str] = {}
        self._previous, self._is_warned = Event("reset"), False
        self._forget_transaction()

    def _forget_transaction(self) -> None:
        self._owns_transaction = self._has_written = self._is_volatile = False
        self._age, self._touched = 0, set[str]()

    def run(self, events: list[Event]) -> None:
        is_filling = False
        for number, event in enumerate(events):
            if event.kind in ("reset", "reopen"):
                self._commit()
                self._on_oracle("ROLLBACK")
                self._settings, self._is_warned, is_filling = {}, False, False
                self._open(self._oracle.serialize("main") if event.kind == "reopen" else b"")
            elif event.kind == "fill" and (
                is_filling or sum(e.kind == "fill" for e in events[number : number + 40]) > 30
            ):
                self._commit()
                self._on_oracle(event.sql, event.values)
                is_filling = True
            else:
                if is_filling:
                    self._synchronize()
                is_filling = False
                self._play(event)
        self._commit()
        self._disconnect()

    def _play(self, event: Event) -> None:
        """Run a statement inside the transaction that the mode calls for."""
        sql, verb, wraps = event.sql, event.verb, self._mode == "transaction"
        attaches = verb in ("ATTACH", "DETACH")
        needs_attach = attaches or re.search(r"(?i)\baux\w*\.", sql)
        if _COUNTS_SYSTEM_TABLES.search(sql) or (needs_attach and self._mode != "sqlite3"):
            return
        tables, reads = set[str](), verb in ("SELECT", "VALUES")
        if verb == "WITH" or (wraps and verb == "SELECT"):
            tables, reads = self._inspect(event)
        alone = attaches or verb in {*_CONTROL, "VACUUM"} or (verb == "PRAGMA" and "=" in sql)
        ends_block = event.block != self._previous.block and (self._has_written or not reads)
        if alone or self._age >= 25 or (wraps and ends_block):
            self._commit()
        self._previous = event
        begins = (wraps and not alone) or (self._mode == "sqlite3" and verb in DML)
        if begins and not self._oracle.in_transaction:
            if wraps or self._on_oracle(f"EXPLAIN QUERY PLAN {sql}", event.values).error:
                self._on_driver("BEGIN")
            self._on_oracle("BEGIN")
            self._owns_transaction = True
        if wraps and reads and not self._has_written and "changes(" not in sql.lower():
            for table in sorted(tables - self._touched)[:4]:
                self._touch(table)
        self._age += self._owns_transaction
        self.statements += 1
        self._check(sql, event.values, verb, reads)

    def _check(self, sql: str, values: Any = (), verb: str = "", reads: bool = False) -> None:
        """Run a statement on both sides, and record any difference.

        `verb` is empty for statements that the runner adds.
        """
        # Reading the oracle's file around a PRAGMA or BEGIN would reset defer_foreign_keys.
        writes = not reads and verb not in ("PRAGMA", "BEGIN")
        before = self._oracle.serialize("main") if verb and writes else None
        was_open, rowid = self._oracle.in_transaction, self._oracle.last_insert_rowid()
        expected = self._on_oracle(sql, values)
        if expected.error and not values:  # it did not compile, so no variables were recorded
            values = dict.fromkeys(re.findall(r"[$:@]((?:::)?[A-Za-z_]\w*)", sql))
        has_rowid = verb in DML and expected.rowid not in (None, rowid) and not was_open
        actual = self._on_driver(sql, values, has_rowid)
        kind, stored = compare(sql, verb, expected, actual), ""
        diverged = self._oracle.in_transaction != self._driver.in_transaction
        self._is_volatile |= not reads and bool(_VOLATILE.search(sql))
        if kind == "same" and diverged:
            kind = "silent: transaction state"
        elif kind == "same" and writes and not self._oracle.in_transaction:
            kind, stored = self._compare_files()
        if kind != "same":
            detail = f"{sql:.900}\nSQLite: {expected!r:.600}\ndriver: {actual!r:.600}\n{stored}"
            diverged |= not reads or (self._has_written and kind == "silent: rows")
            if "row" in kind and self._depends_on_chance(sql, detail):
                kind = "not comparable"
            elif re.search("error|: rows|names", kind) and self._server_can_run(verb):
                if not reads or self._has_written:
                    self._load(before or self._oracle.serialize("main"))
                    diverged = True
                if server_explains(self._on_server(sql, values, reads), expected, actual):
                    kind = "server"
            label = "warned" if self._is_warned and "rows" in kind else kind.partition(":")[0]
            self.differences.append(Difference(label, self._previous.test, f"{kind}\n{detail}"))
            if diverged:
                self._synchronize()
        elif not was_open and (setting := _SETTING.search(sql)):
            self._settings[setting[1].lower()] = sql
        self._has_written |= bool(verb) and not reads
        if not self._oracle.in_transaction:
            self._forget_transaction()

    def _depends_on_chance(self, sql: str, detail: str) -> bool:
        schema = [self._on_oracle(_OBJECTS.format(name)).rows for name in ("main", "temp")]
        # These tests use the largest rowid, after which SQLite picks rowids at random.
        has_random_key = self._previous.test.startswith("rowid-") and re.search(r"\d{17}", detail)
        return bool(self._is_volatile or has_random_key or _VOLATILE.search(f"{sql}{schema}"))

    def _server_can_run(self, verb: str) -> bool:
        client_objects = (
            self._oracle.db_names()[2:] or self._on_oracle(_OBJECTS.format("temp")).rows
        )
        return not client_objects and verb not in {"", "PRAGMA", *_CONTROL}

    def _on_oracle(self, sql: str, values: Any = ()) -> Result:
        db, names = self._oracle, list[str]()

        def describe(cursor: Any, *_: object) -> bool:
            names.extend(column[0] for column in cursor.get_description())
            return True

        cursor = db.cursor()
        cursor.exec_trace = describe
        try:
            rows = cursor.execute(sql, values or None).fetchall()
        except (self._apsw.Error, UnicodeError) as error:
            cursor.close(True)
            return Result(error)
        return Result(None, names, rows, db.changes(), db.last_insert_rowid())

    def _on_driver(self, sql: str, values: Any = (), has_rowid: bool = False) -> Result:
        rowid = None
        with warnings.catch_warnings(record=True, action="always") as caught:
            try:
                cursor = self._driver.execute(sql, values or ())
                rows = list(map(tuple, cursor.fetchall())) if cursor.description else []
                with suppress(pyrqlite.NotSupportedError):
                    rowid = cursor.lastrowid if has_rowid else None
            except Exception as error:
                return Result(error)
        self._is_warned |= any(_COUNTER_WARNING.search(repr(warning.message)) for warning in caught)
        if re.search("(?i)sqlite_(master|schema)", sql):
            rows = [row for row in rows if "_pyrqlite" not in str(row)]
        names = [column[0] for column in cursor.description or ()]
        return Result(None, names, rows, cursor.rowcount, rowid)

    def _on_server(self, sql: str, values: Any, reads: bool) -> Any:
        target = f"/db/{'query' if reads else 'execute'}?noparse&norwrandom&norwtime"
        body = json.dumps([[sql, values] if values else sql]).encode()
        try:
            return self._node.send("POST", target, body).json["results"][0]
        except LookupError, ValueError:
            return {"error": "the response has no result"}

    def _compare_files(self) -> tuple[str, str]:
        path = str(self._node.directory / "data" / "db.sqlite")
        with closing(self._apsw.Connection(path, flags=self._apsw.SQLITE_OPEN_READONLY)) as file:
            file.set_busy_timeout(2000)
            theirs, ours = self._content(self._oracle), self._content(file)
        for key in theirs | ours:
            if (expected := theirs.get(key, [])) != (actual := ours.get(key, [])):
                missing, extra = set(expected) - set(actual), set(actual) - set(expected)
                return (
                    f"silent: stored {key[0]}",
                    f"{key[1]} lacks {missing!r:.300}, has {extra!r:.300}",
                )
        return "same", ""

    def _content(self, db: Any) -> dict[tuple[str, str], list[str]]:
        content = {}
        for kind, name, sql in db.execute(_OBJECTS.format("main")).fetchall():
            if "pyrqlite" in name:
                continue
            content[kind, name] = [without_random_suffix(sql.strip())]
            if sql.startswith("CREATE TABLE") and not _INDEX_TABLE.search(name):
                for columns in ("_rowid_, *", "*"):  # the second is for WITHOUT ROWID
                    with suppress(self._apsw.Error, UnicodeError):
                        rows = db.execute(f"SELECT {columns} FROM main.{quote_name(name)}")
                        content["rows", name] = sorted(typed_rows(rows))
                        break
        return content

    def _inspect(self, event: Event) -> tuple[set[str], bool]:
        """Return the tables that a statement reads, and whether it only reads."""
        apsw, tables, actions = self._apsw, set(), set()

        def authorize(action: int, table: str, _: str, schema: str | None, __: str) -> Any:
            actions.add(action)
            if action == apsw.SQLITE_READ and schema in (None, "main"):
                tables.add(table)
            return apsw.SQLITE_OK

        self._oracle.authorizer = authorize
        self._on_oracle(f"EXPLAIN QUERY PLAN {event.sql}", event.values)
        self._oracle.authorizer = None
        writes = actions & {apsw.SQLITE_INSERT, apsw.SQLITE_UPDATE, apsw.SQLITE_DELETE}
        return tables, not (writes and any(verb in event.sql.upper() for verb in DML))

    def _touch(self, table: str) -> None:
        """Run a no-op UPDATE, so that later queries on the table run in the sandbox."""
        self._touched.add(table)
        columns = self._on_oracle(
            "SELECT name FROM pragma_table_info(?1) WHERE ?1 NOT GLOB 'sqlite_*'"
            " AND (SELECT group_concat(type) FROM pragma_table_list(?1)) = 'table' AND ?1 COLLATE NOCASE"
            " NOT IN (SELECT tbl_name FROM sqlite_master WHERE type = 'trigger')",
            (table,),
        ).rows
        if columns:
            name, first, last = map(quote_name, (table, *columns[0], *columns[-1]))
            for row in self._on_oracle(f"SELECT {first} FROM {name} LIMIT 1").rows:
                self._check(f"UPDATE {name} SET {last} = {last} WHERE {first} IS ?", row)

    def _commit(self) -> None:
        for sql in ("COMMIT", "ROLLBACK"):  # a failed COMMIT leaves the transaction open
            if self._owns_transaction:
                self._check(sql)

    def _file(self, image: bytes | None) -> str:
        path = next(self._paths)
        path.write_bytes(image or b"")
        return str(path)

    def _disconnect(self) -> None:
        if self._driver:
            self._driver.rollback()
            self._driver.close()
            self._driver = None

    def _load(self, image: bytes) -> None:
        self._disconnect()
        with closing(pyrqlite.connect(self._node.url, autocommit=True)) as connection:
            connection.admin.load(io.BytesIO(image), check=False)

    def _open(self, image: bytes) -> None:
        """Connect both sides to a new database with this content."""
        self._oracle = self._apsw.Connection(self._file(image), statementcachesize=0)
        self._oracle.execute(f"PRAGMA synchronous=0; PRAGMA foreign_keys={self._mode != 'sqlite3'}")
        if not image:
            self._oracle.execute("PRAGMA user_version=0")  # writes the file's header
        self._load(self._oracle.serialize("main"))
        if self._mode == "sqlite3":
            self._driver = pyrqlite.sqlite3.connect(self._node.url)
        else:
            self._driver = pyrqlite.connect(self._node.url, autocommit=True)
        self._forget_transaction()

    def _synchronize(self) -> None:
        """Reconnect both sides with the oracle's data, attached files, TEMP objects and settings."""

        def on_both(sql: str, values: Any = ()) -> None:
            if not self._on_driver(sql, values).error:
                self._on_oracle(sql, values)

        old = self._oracle
        begin = ["BEGIN"] if old.in_transaction and not self._owns_transaction else []
        if self._on_oracle("COMMIT").error:
            self._on_oracle("ROLLBACK")
        self._open(old.serialize("main"))
        for name in old.db_names()[2:]:
            for run in (self._on_driver, self._on_oracle):
                run(f"ATTACH '{self._file(old.serialize(name))}' AS {quote_name(name)}")
        for kind, name, sql in old.execute(_OBJECTS.format("temp")).fetchall():
            on_both(sql if kind == "index" else sql.replace("CREATE", "CREATE TEMP", 1))
            table = f"temp.{quote_name(name)}"
            with suppress(self._apsw.Error):  # a virtual table may be unreadable
                for row in (
                    old.execute(f"SELECT * FROM {table} LIMIT 200") if kind == "table" else ()
                ):
                    on_both(f"INSERT INTO {table} VALUES ({','.join('?' * len(row))})", row)
        self._driver.commit()
        for sql in (*self._settings.values(), *begin):
            on_both(sql)
