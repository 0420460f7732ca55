"""Random tables are exported by the shell, and read back by `.import` with the same settings."""

import random
from contextlib import closing

import pytest

import pyrqlite
from pyrqlite._cli import main
from tests.support.clients import query

WORDS = ["size 2", "10.0.0.1", "192.168.100.200", "1,2,3", '5"', '"Big" Joe', "name", "red", "é"]
PIECES = ['"', ",", ";", "\t", "|", "\n", "\r", " ", "7", "4,50", "NA", "X'41'", "inf", "é", "\0"]
REALS = [1.234, 12.345, 0.1 + 0.2, -2.5, 1e300, 5e-324]
INTEGERS = [0, 7, -1, 2**63 - 1, -(2**63), 2**53 + 1]
BLOBS = [b"", b"\xff\0"]
SCHEMAS = [
    "id INTEGER PRIMARY KEY, name TEXT, active BOOLEAN, price DECIMAL",
    "id UUID UNIQUE, host INET, size ENUM, tags JSON CHECK (json_valid(tags) OR tags IS NULL)",
    "day DATETIME, weight REAL, note TEXT, digest BINARY(16)",
    "name TEXT, count ANY",
    "a BLOB, b BLOB, c BLOB",
    "name TEXT, code TEXT",
    "note TEXT",
]


def values_for(kind, draw, has_quoting):
    """Return the values of which a column gets a few."""
    texts = [*WORDS, "", "007", "1.234", "4,50"]
    if has_quoting:
        texts += ["".join(draw.choices(PIECES, k=draw.randrange(1, 4))) for _ in range(20)]
    # Without quotes, 7 and '7' are the same field.
    anything = [*(texts if has_quoting else WORDS), *INTEGERS, *REALS, *BLOBS, float("inf")]
    return {
        "TEXT": texts,
        "BOOLEAN": [0, 1],
        "DECIMAL": REALS + INTEGERS,
        "REAL": [*REALS, float("-inf")],
        "UUID": ["0e984725-c51c-4bf4-9960-e1c80e27aba0", "f" * 32, b"\x01" * 16],
        "INET": WORDS,
        "ENUM": [*WORDS, "", 7, 2.5],
        "JSON": ['{"a": "b,c"}', "[1, 2]", "1.5"],
        "DATETIME": ["2026-01-02 03:04:05", "1.2.2026", 1767225600, 2461042.5],
        "BINARY(16)": BLOBS,
        "ANY": [*WORDS, *INTEGERS],
        "BLOB": anything,
    }[kind]


def random_rows(db, draw, has_quoting):
    kinds = [kind for (kind,) in query(db, "SELECT type FROM pragma_table_info('source')")]
    choices = []
    for kind in kinds:
        values = [] if kind == "INTEGER" else values_for(kind, draw, has_quoting)
        choices.append([None, *draw.choices(values, k=draw.randint(1, 4) if values else 0)])
    return [[draw.choice(values) for values in choices] for _ in range(draw.randint(1, 12))]


@pytest.fixture
def db(server, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("RQLITE_URL", server.url)
    with closing(pyrqlite.connect(server.url, autocommit=True)) as connection:
        yield connection


def check_round_trips(db, capsys, mode, seeds):
    for seed in seeds:
        draw = random.Random(f"{mode} {seed}")
        schema = SCHEMAS[seed % len(SCHEMAS)]
        has_quoting = mode == "csv"
        null = draw.choice(["", "NA", r"\N"])
        target = draw.choice(["copy", "copy --skip 0", "new" if has_quoting else "copy --skip 1"])
        settings = [f".mode {mode}", f".headers {'off' if '0' in target else 'on'}"]
        settings += [f".nullvalue '{null}'"]
        if has_quoting:
            settings += draw.choice(
                [[], [], [".separator ;"], [r".separator \t"], [".separator |"]]
            )

        db.executescript(f"""
            DROP TABLE IF EXISTS source; DROP TABLE IF EXISTS copy; DROP TABLE IF EXISTS new;
            CREATE TABLE source ({schema}); CREATE TABLE copy ({schema});
        """)
        rows = random_rows(db, draw, has_quoting)
        if not has_quoting:
            # Such a file cannot tell empty text from NULL, or a row of it from an empty row.
            rows = [[None if value == "" and not null else value for value in row] for row in rows]
            rows = [row if set(row) != {""} else [None] * len(row) for row in rows]
        marks = ", ".join("?" * len(rows[0]))
        db.executemany(f"INSERT OR IGNORE INTO source VALUES ({marks})", rows)

        export = [".once out.csv", "SELECT * FROM source"]
        status = main(["shell", *settings, *export, f".import out.csv {target}"])

        messages = capsys.readouterr().err
        if status and not has_quoting and "the point may separate thousands" in messages:
            assert {1.234, 12.345} & {value for row in rows for value in row}
            assert any("4,50" in row for row in rows)
            continue
        assert status == 0, (seed, settings, messages)
        copied = query(db, f"SELECT * FROM {target.split()[0]}")
        assert repr(copied) == repr(query(db, "SELECT * FROM source")), (seed, settings, target)


@pytest.mark.every_case
@pytest.mark.parametrize("mode", ["csv", "tabs"])
def test_exports_are_read_back(db, capsys, mode):
    check_round_trips(db, capsys, mode, range(42))


@pytest.mark.slow
@pytest.mark.every_case
@pytest.mark.parametrize("mode", ["csv", "tabs"])
def test_many_exports_are_read_back(db, capsys, mode):
    check_round_trips(db, capsys, mode, range(42, 500))
