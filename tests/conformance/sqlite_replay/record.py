"""Record the SQL that one of SQLite's Tcl test files runs. The file's expected results are not used."""

import re
import subprocess
from collections import Counter
from collections.abc import Iterator, Mapping
from pathlib import Path
from types import ModuleType
from typing import Any, NamedTuple

# Files about the SQL language, rather than the C API, storage or fault injection.
_INCLUDED = re.compile(
    r"""affinity|agg|alias|alter|autoinc|autoindex|between|blob|bloom|cast|changes|check|coalesce|collate|colname
    |columncount|conflict|count|createtab|cse|date|default|delete|descidx|distinct|emptytable|exists|expr|filter
    |e_(changes|create|delete|drop|expr|fkey|insert|reindex|resolve|select|total|update)|fkey|func|gencol|having
    |hexlit|in\d*$|index|insert|instr|intpkey|intreal|istrue|join|json|keyword|last|like|limit|literal|minmax
    |misc[1-68]|notnull|null|numcast|numindex|offset|orderby|parser|printf2|pushdown|quote|randexpr|reindex
    |resolver|returning|rowid|rowvalue|savepoint|seekscan|select|skipscan|sort$|strict|sub(query|select|str|type)
    |table$|tableopts|temptable$|temptrigger|timediff|tkt|tokenize|trans$|transitive|trigger|types|unhex|unionall
    |unique|update|upfrom|upsert|values|view|where|window|with|zeroblob
    |fts5(a[a-gik]|alter|colset|conflict|content|delete|first|join|lastrowid|leftjoin|near|onepass|phrase|rank
         |rebuild|simple|trigram|unindexed|update|vocab)""",
    re.VERBOSE,
)
_EXCLUDED = re.compile("corrupt|fuzz|malloc|fault(?<!default)|ioerr|auth|vtab|_db")
# Statements that show or change SQLite's internals.
_INTERNALS = re.compile(
    r"""^(EXPLAIN|VACUUM\b.*\bINTO|PRAGMA(?!\s+(\w+\.)?(foreign_key|defer_foreign|recursive_trig|legacy_alter
        |case_sens|table_x?info|index_(x?info|list)|user_version)))
    |rootpage|\*\s+from\s+sqlite_(temp_)?(master|schema)|sqlite_(stat\d|dbpage|source_id|compileoption|version)
    |dbstat|load_extension|fts3_tokenizer""",
    re.VERBOSE | re.IGNORECASE | re.DOTALL,
)
_LEADING_COMMENTS = re.compile(r"(?s)^(\s|;|--[^\n]*|/\*.*?\*/)*")
_LITERAL = re.compile(r"'[^']*'|\b\d[\d.]*")
_MAX_STATEMENTS = 1500
_MAX_TCL_CALLS = 12_000
_MAX_SAMPLED_QUERIES = 120


class Event(NamedTuple):
    """One action of a test file."""

    kind: str  # "sql"; "fill" for a repeated INSERT; "reset" for a new database; "reopen"
    test: str = ""
    block: int = 0  # the same for all statements of one Tcl call
    sql: str = ""
    values: Mapping[str, Any] = {}

    @property
    def verb(self) -> str:
        return re.split(r"\W", _LEADING_COMMENTS.sub("", self.sql), maxsplit=1)[0].upper()

    @property
    def is_query(self) -> bool:
        return self.sql[:6].upper() == "SELECT"


def find_files(source: Path) -> list[Path]:
    """Return the test files to replay from SQLite's source folder."""
    paths = sorted([*source.glob("test/*.test"), *source.glob("ext/fts5/test/*.test")])
    return [p for p in paths if _INCLUDED.match(p.stem) and not _EXCLUDED.search(p.stem)]


def record(path: Path, apsw: ModuleType) -> list[Event]:
    """Run a test file on the oracle's SQLite, so that its events do not depend on the client's."""
    recorder, pipe = _Recorder(apsw), subprocess.PIPE
    harness = Path(__file__).with_name("harness.tcl")
    with subprocess.Popen(["tclsh", harness, path], stdin=pipe, stdout=pipe, text=True) as tcl:
        for count, line in enumerate(tcl.stdout or ()):
            if recorder.statements >= _MAX_STATEMENTS or count > _MAX_TCL_CALLS:
                tcl.terminate()
                break
            method, *words = (bytes.fromhex(w).decode(errors="replace") for w in line.split(","))
            try:
                failed, reply = 0, getattr(recorder, method)(*words) or ""
            except (apsw.Error, ValueError) as error:
                failed, reply = 1, str(error)
            print(failed, reply.encode().hex(), sep=",", file=tcl.stdin, flush=True)
    return recorder.events if recorder.statements else []


def fixed_half(events: list[Event]) -> list[Event]:
    """Return a file's sample: varied queries, and 300 other statements, at most 150 per database."""
    kept, shapes, in_file, in_database = [], Counter[str](), 0.0, 0.0
    for event in events:
        if event.kind == "reset":
            in_database = 0
        if in_database >= 150 or in_file >= 300:
            continue
        if event.is_query:
            shapes[shape := _LITERAL.sub("?", event.sql)] += 1
            if shapes[shape] > 5:
                continue
        else:
            weight = 0.05 if event.kind == "fill" else 1
            in_database, in_file = in_database + weight, in_file + weight
        kept.append(event)
    queries, limit = [n for n, event in enumerate(kept) if event.is_query], _MAX_SAMPLED_QUERIES
    chosen = {queries[n * len(queries) // limit] for n in range(limit) if queries}
    return [event for n, event in enumerate(kept) if n in chosen or not event.is_query]


def other_half(events: list[Event]) -> list[Event]:
    """Return the statements that `fixed_half` omits, with the writes that precede them."""
    sampled, kept, setup = set(map(id, fixed_half(events))), [], list[Event]()
    for event in events:
        if event.kind == "reset":
            setup = [event]
        elif event.kind == "sql" and id(event) not in sampled:
            kept += [*setup, event]
            setup = []
        elif not event.is_query:
            setup.append(event)
    return kept


class _Recorder:
    """Runs and records the calls of harness.tcl, which name its public methods."""

    def __init__(self, apsw: ModuleType) -> None:
        self._apsw = apsw
        self.events: list[Event] = []
        self.statements = self._block = self._ticks = 0
        self._test, self._shapes = "", Counter[str]()
        self._db = self._open("reset")

    def name(self, name: str) -> None:
        self._test = name

    def reset(self) -> None:
        self._db = self._open("reset")

    def reopen(self) -> None:
        if self._db.in_transaction:
            self._db.execute("ROLLBACK")
        self._db = self._open("reopen", self._db.serialize("main"))

    def drop(self, kind: str) -> None:
        db = self._db
        if kind == "table" and len(db.db_names()) <= 2 and not db.in_transaction:
            self.reset()
            if db.pragma("foreign_keys"):
                self.sql("PRAGMA foreign_keys = ON")
            return
        for schema in db.db_names():
            query = f"SELECT type, name FROM [{schema}].sqlite_master WHERE name NOT LIKE 'sqlite%'"
            for found, name in list(db.execute(query)):
                if found.replace("view", "table") == kind:
                    self.sql(f'DROP {found} IF EXISTS "{schema}"."{name}"')

    def sql(self, script: str, *pairs: str) -> str:
        """Run a script with the given Tcl variables; return Tcl lists of column names and values."""
        self._block += 1
        apsw = self._apsw
        names, cells = list[str](), list[object]()
        for sql in _statements(script, apsw):
            values, rows, self._ticks = _Variables(pairs), list[Any](), 0
            try:
                for row in (cursor := self._db.execute(sql, values)):
                    names = names if rows else [column[0] for column in cursor.get_description()]
                    rows.append(row)
            except apsw.InterruptError, apsw.TooBigError, apsw.BindingsError:
                raise
            except (apsw.Error, UnicodeError) as error:
                self._keep(sql, values, str(error))
                raise
            if len(rows) <= 5000:
                self._keep(sql, values)
            cells += [cell for row in rows[:2000] for cell in row]
        return " ".join("{" + " ".join(map(_tcl_word, words)) + "}" for words in (names, cells))

    def _keep(self, sql: str, values: _Variables, error: str = "") -> None:
        """Record a statement, unless many like it have been recorded."""
        event = Event("sql", self._test, self._block, sql, dict(values))
        # These errors mostly come from objects that only SQLite's own harness defines.
        missing = re.search("no such (function|module|collation|table|tokenizer)", error)
        shape = missing[0] if missing else _LITERAL.sub("?", _LEADING_COMMENTS.sub("", sql))
        self._shapes[shape] += 1
        count = self._shapes[shape]
        if (missing and count > 5) or (event.verb == "SELECT" and count > 200):
            return
        is_fill = count > 40 and event.verb in ("INSERT", "REPLACE")
        self.events.append(event._replace(kind="fill") if is_fill else event)
        self.statements += not is_fill

    def _open(self, kind: str, image: bytes | None = None) -> Any:
        db, self._ticks = self._apsw.Connection(":memory:"), 0
        if image:
            db.deserialize("main", image)
        db.limit(self._apsw.SQLITE_LIMIT_LENGTH, 500_000)
        db.set_progress_handler(self._is_too_long, 10_000)
        if self.events[-1:] != [Event("reset")]:
            self.events.append(Event(kind))
        return db

    def _is_too_long(self) -> bool:
        self._ticks += 1
        return self._ticks > 100


class _Variables(dict[str, Any]):
    """Collects the Tcl variables that a statement binds. An unset variable is NULL."""

    def __init__(self, pairs: tuple[str, ...]) -> None:
        self._strings = dict(zip(pairs[::2], pairs[1::2], strict=True))

    def __getitem__(self, name: str) -> Any:
        value: Any = self._strings.get(name)
        if value and re.fullmatch(r"-?(0|[1-9]\d{0,17}|\d+\.\d+)", value):
            value = float(value) if "." in value else int(value)
        return self.setdefault(name, value)


def _statements(script: str, apsw: ModuleType) -> Iterator[str]:
    parts = [""]
    for chunk in re.split("(?<=;)", script):
        parts[-1] += chunk
        if "\0" not in parts[-1] and apsw.complete(parts[-1]):
            parts.append("")
    for sql in map(str.strip, parts):
        bare = _LEADING_COMMENTS.sub("", sql)
        if not bare or _INTERNALS.search(bare) or len(sql) > 100_000:
            continue
        if bare[:6].upper() != "ATTACH":
            yield sql
        elif alias := re.search(r"(?i)\bAS\s+(\S+)\s*;?$", bare):
            yield f"ATTACH ':memory:' AS {alias[1]}"


def _tcl_word(value: object) -> str:
    text = value.decode("latin1") if isinstance(value, bytes) else "" if value is None else value
    return re.sub(r'[\s{}\\"]', lambda found: f"\\u{ord(found[0]):04x}", str(text)) or "{}"
