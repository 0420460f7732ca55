"""Generate random databases and queries, and get their expected results from SQLite.

Different SQLite versions may choose different query plans. Results that depend on the plan (order
without ORDER BY, ties under LIMIT, REAL sums over a join) are therefore avoided or compared as
multisets.
"""

from collections.abc import Sequence
from random import Random
from typing import NamedTuple

import apsw
import apsw.ext

from pyrqlite import quote_name
from tests.integration.driver.values.values import (
    DECLARED,
    Value,
    chance,
    literal,
    sortable_row,
    value,
)
from tests.support.generators.grammar import Grammar, parse_rules

NAMES = [
    "a",
    "b",
    "c1",
    "Key",
    "value",
    "a b",
    "sel'ect",
    "É",
    'q"q',
    "select",
    "window",
    "rowid_",
    "x.y",
]

_RULES = """
query: <select> ! <select> ! <select> ! <select> ! <select> ! <ordered> ! <aggregate> ! <window>
    ! <compound> ! <compound> ! <values> ! <cte>
e: <leaf> ! <leaf> ! <leaf> ! <fixed> ! <scalar> ! <operation> ! <operation> ! <cast> ! <case>
    ! <unary> ! <binary> ! <test> ! <membership> ! <negation>
leaf: <column> ! <column> ! <constant>
fixed: json('[1,2]') ! zeroblob(3) ! x'ff00' ! json_extract('[1,"x",2.0,null,true]', '$[1]') ! 9e999
    ! json_extract(<json_object> , '$.a') ! CAST(x'ff' AS TEXT) ! char(0, 65, 65533) ! date('2024-01-02')
    ! 1.0 ! true ! -9223372036854775807 - 1 ! 1e400 - 1e400 ! 'a' ! jsonb('[1]') ! -0.0
operation: (<e> <infix> <e>)
infix: + ! - ! * ! / ! % ! || ! & ! | ! << ! = ! < ! >= ! <> ! IS ! IS NOT ! IS DISTINCT FROM
    ! AND ! OR ! ->>
cast: CAST(<e> AS <type>)
type: INTEGER ! REAL ! TEXT ! BLOB ! NUMERIC
case: CASE WHEN <e> THEN <e> ELSE <e> END ! CASE <e> WHEN <e> THEN <e> END
unary: typeof(<e>) ! length(<e>) ! upper(<e>) ! hex(<e>) ! quote(<e>) ! abs(<e>) ! -<e> ! +<e> ! ~<e>
    ! json_array(<e>) ! json_quote(<e>) ! json_group_array(<e>) ! coalesce(<e> , 1) ! unicode(<e>)
    ! json_object('a', <e>) ! json(<e>) ! round(<e> , 2) ! trim(<e>) ! unhex(<e>) ! date(<e>)
    ! datetime(<e>) ! julianday(<e>) ! count(<e>) ! octet_length(<e>) ! json_valid(<e>) ! jsonb(<e>)
    ! likely(<e>)
binary: ifnull(<e> , <e>) ! nullif(<e> , <e>) ! max(<e> , <e>) ! min(<e> , <e>) ! iif(<e> , <e> , 'z')
    ! instr(<e> , <e>) ! json_array(<e> , <e>) ! substr(<e> , 2) ! CAST(<e> AS TEXT) LIKE CAST(<e> AS TEXT)
    ! printf('%s|%s', <e> , <e>) ! (<e> , <e>) = (1, 2) ! concat(<e> , <e>) ! <e> BETWEEN <e> AND 5
    ! json_extract(<e> , <e>) ! strftime(<e> , <e>)
test: <e> <postfix>
postfix: ISNULL ! NOTNULL ! IS NULL ! IS NOT NULL ! IS TRUE ! COLLATE NOCASE ! NOT NULL
membership: (<e> IN (<e> , <e>)) ! (<e> NOT IN (<e>))
negation: (NOT <e>) ! (-<e>)
verb: SELECT ! SELECT ! SELECT ! SELECT ! SELECT ALL ! SELECT DISTINCT
item: <column>{<alias>} ! <e>{<alias>}
join: JOIN ! LEFT JOIN ! RIGHT JOIN ! FULL JOIN
cross_join: CROSS JOIN ! ,
summary: count(*) ! count(<column>) ! sum(<column>) ! total(<column>) ! avg(<column>) ! min(<column>)
    ! max(<column>) ! group_concat(<column>) ! json_group_array(<column>) ! count(DISTINCT <column>)
    ! sum(<column>) FILTER (WHERE id > 2) ! max(<column>) || 'x' ! json_group_object(id, <column>)
    ! group_concat(<column> , '-' ORDER BY id)
summaries: <summary>{<alias>} ! <summary>{<alias>} , <summary>{<alias>}{ , <summary><alias>}
having: count(*) > 1 ! max(id) > 2 ! 1
window_call: row_number() ! rank() ! sum(<column>) ! lag(<column>) ! lead(<column> , 2, 'none')
    ! first_value(<column>) ! count(<column>) ! max(<column>) ! ntile(2) ! nth_value(<column> , 2)
    ! json_group_array(<column>)
frame: ORDER BY id ! PARTITION BY <column> ORDER BY id ! ORDER BY id DESC
arm: <set_operator> <operand>
set_operator: UNION ALL ! UNION ! EXCEPT ! INTERSECT
operand: <select> ! <select> ! <select> ! <select> ! <select> ! <values>
limit: LIMIT <count> ! LIMIT <count> OFFSET 1 ! LIMIT 1, <count> ! LIMIT <bound> OFFSET <bound>
    ! LIMIT <bound>+1
count: 0 ! 1 ! 2 ! 5 ! -1
cte: <common> ! <common> ! WITH RECURSIVE n(i, x) AS
    (SELECT 1, <constant> UNION ALL SELECT i + 1, x || 'y' FROM n WHERE i < 5) SELECT i, x FROM n
common: WITH q(m, n) AS <pair> SELECT <of_pair> FROM q
materialized: MATERIALIZED ! NOT MATERIALIZED
of_pair: m, n ! * ! n ! m || 1, n ! q.n, m
"""
_DRESSES = (
    *["{}"] * 7,
    "{};",
    "  {} ; ",
    "-- first\n{} -- last",
    "/* first */ {}\n/* last */;",
    "{} -- ; not the end",
)
Columns = list[tuple[str, str | None]]


class Table(NamedTuple):
    """The name or alias of a table or view, and its quoted columns other than `id`."""

    name: str
    columns: list[str]


class Database(NamedTuple):
    """The statements that build a database, with their parameters, and the resulting tables."""

    statements: list[tuple[str, list[Value]]]
    tables: list[Table]


class Query(NamedTuple):
    """A query, its parameters, and whether its row order is deterministic.

    `dressed` adds surrounding comments and semicolons, which can affect SQLite's column names.
    """

    sql: str
    values: list[Value]
    dressed: str
    ordered: bool


class QueryResult(NamedTuple):
    """A query's rows and columns, or a failure marker."""

    rows: list[tuple[str, ...]]
    columns: Columns
    failed: bool = False

    def as_bag(self) -> QueryResult:
        return QueryResult(sorted(self.rows), self.columns, self.failed)


FAILED = QueryResult([], [], failed=True)


class Reference:
    """An in-memory reference database."""

    def __init__(self) -> None:
        self.connection = apsw.Connection(":memory:")
        # Allow double-quoted strings as rqlite does. apsw disables them by default.
        self.connection.config(apsw.SQLITE_DBCONFIG_DQS_DML, 1)
        self.connection.config(apsw.SQLITE_DBCONFIG_DQS_DDL, 1)

    def run(self, sql: str, values: Sequence[Value] = ()) -> list[tuple[Value, ...]]:
        return self.connection.execute(sql, values).fetchall()

    def load(self, made: Database) -> None:
        with self.connection:
            for sql, values in made.statements:
                self.connection.execute(sql, values)

    def result_of(self, query: Query) -> QueryResult:
        try:
            info = apsw.ext.query_info(self.connection, query.dressed)
            rows = [sortable_row(row) for row in self.run(query.sql, query.values)]
        except apsw.Error, UnicodeDecodeError:
            return FAILED
        columns: Columns = [
            (name, declared.lower() if declared else None) for name, declared in info.description
        ]
        return QueryResult(rows, columns)


def database(random: Random) -> Database:
    """Generate a few small tables, sometimes with a view, an index or invalid UTF-8 strings."""
    made = Database([], [])
    invalid = chance(random, 10)
    for number in range(random.randint(1, 3)):
        _add_table(made, random, f"t{number}", invalid)
    if chance(random, 30):
        base = random.choice(made.tables)
        column = random.choice(base.columns)
        view = f"CREATE VIEW v AS SELECT id, {column} AS w, {column}||'' AS e FROM {base.name}"
        made.statements.append((view, []))
        made.tables.append(Table("v", ['"w"', '"e"']))
    return made


def query(made: Database, random: Random) -> Query:
    """Generate a query over the database."""
    builder = _Builder(made.tables, random)
    sql = builder.expand("<query>")
    return Query(sql, builder.parameters, random.choice(_DRESSES).format(sql), builder.is_ordered)


def _finite_value(random: Random) -> Value:
    """Return a value other than infinity, whose string SQLite 3.53 and 3.55 convert differently."""
    chosen = value(random)
    return None if str(chosen) in ("inf", "-inf") else chosen


def _add_table(made: Database, random: Random, name: str, invalid: bool) -> None:
    columns = list(map(quote_name, random.sample(NAMES, random.randint(1, 4))))
    types = [random.choice(DECLARED) for _ in columns]
    definitions = ", ".join(map("{} {}".format, columns, types))
    suffix = " WITHOUT ROWID" if chance(random, 10) else ""
    create = f"CREATE TABLE {name} (id INTEGER PRIMARY KEY, {definitions}){suffix}"
    made.statements.append((create, []))

    def cell(declared: str) -> Value:
        chosen = _finite_value(random)
        return "" if chosen is None and "NOT NULL" in declared else chosen

    for row in range(random.randint(0, 7)):
        insert = f"INSERT INTO {name} VALUES ({row + 1}{', ?' * len(columns)})"
        made.statements.append((insert, list(map(cell, types))))
    if invalid:
        cells = ", CAST(x'ff41' AS TEXT)" * len(columns)
        made.statements.append((f"INSERT INTO {name} VALUES (100{cells})", []))
    if chance(random, 20):
        made.statements.append((f"CREATE INDEX i_{name} ON {name} ({columns[0]})", []))
    made.tables.append(Table(name, columns))


class _Builder(Grammar):
    """Builds one query. Each public method is a rule that depends on the tables or earlier choices."""

    rules = parse_rules(_RULES)
    flat = rules.keys() - {"e"}

    def __init__(self, tables: list[Table], random: Random) -> None:
        super().__init__(random)
        self.parameters: list[Value] = []
        self.is_ordered = False
        self._tables = tables
        self._scope: list[Table] = []
        self._width = 0  # the number of result columns, if the statement needs a certain number

    def constant(self) -> str:
        chosen = _finite_value(self.random)
        return self._bind(chosen) if chance(self.random, 30) else literal(chosen)

    def bound(self) -> str:
        return self._bind(int(self.expand("<count>")))

    def json_object(self) -> str:
        return """'{"a":[1]}'"""  # in a rule, the braces would mark an option

    def column(self) -> str:
        if not self._scope:
            return self.constant()
        table = self.random.choice(self._scope)
        name = self.random.choice([*table.columns, '"id"'])
        return f"{table.name}.{name}" if len(self._scope) > 1 or chance(self.random, 20) else name

    def alias(self) -> str:
        return self.random.choice([" AS ", " "]) + quote_name(self.random.choice(NAMES))

    def condition(self) -> str:
        is_by_key = len(self._scope) == 2 and chance(self.random, 40)
        return "l.id = r.id" if is_by_key else self.expand("<e>", depth=5)

    def scalar(self) -> str:
        return self._from_any_table("(SELECT max(id) FROM $table WHERE <e>)", depth=3)

    def subquery(self) -> str:
        """The subquery that `_source` has put in scope."""
        items = "".join(f" , <e> AS {name}" for name in self._scope[0].columns)
        return self._from_any_table(f"SELECT $table.id{items} FROM $table{{ WHERE <condition>}}")

    def select(self) -> str:
        """A SELECT without ORDER BY and LIMIT."""
        if chance(self.random, 8):
            return self._within([], f"SELECT {self._list('<e>', 3)}")

        source, scope = self._source()
        if not self._width and chance(self.random, 15):
            items = self.random.choice(["*", f"{scope[0].name}.*", "<column> , *"])
        else:
            items = self._list("<item>", 4)
        return self._within(scope, f"<verb> {items} FROM {source}{{ WHERE <condition>}}", depth=8)

    def ordered(self) -> str:
        self.is_ordered = True
        table = self.random.choice(self._tables)
        rows = f"SELECT id, {', '.join(table.columns)} FROM {table.name} ORDER BY id{{ DESC}}"
        return self.expand(f"{rows} <limit>" if chance(self.random, 80) else rows)

    def aggregate(self) -> str:
        if chance(self.random, 50):
            return self._from_any_table("SELECT <summaries> FROM $table")

        table = self.random.choice(self._tables)
        by = self._within([table], "<column>")
        rows = f"SELECT {by}, <summaries> FROM {table.name} GROUP BY {by}{{ HAVING <having>}}"
        return self._within([table], rows)

    def window(self) -> str:
        if chance(self.random, 30):
            rows = "<window_call> OVER w, <column> FROM $table WINDOW w AS (ORDER BY id)"
        else:
            rows = "<window_call> OVER (<frame>){<alias>} , <column> FROM $table"
        return self._from_any_table(f"SELECT id, {rows}")

    def compound(self) -> str:
        self._width = self.random.randint(1, 3)
        sql = self.expand("<select> <arm>{ <arm>}")
        return f"{sql} ORDER BY 1" if "VALUES" not in sql and chance(self.random, 30) else sql

    def values(self) -> str:
        row = f"({self._list('<constant>', 3)})"
        return self.expand(f"VALUES {row}{{, {row}}}{{, {row}}}")

    def pair(self) -> str:
        self._width = 2
        return self.expand("{<materialized> }(<select>)")

    def _source(self) -> tuple[str, list[Table]]:
        """Return the unexpanded body of a FROM clause, and the tables that it brings into scope."""
        kind = self.random.randrange(8)
        table = self.random.choice(self._tables)
        if kind <= 2:
            return table.name, [table]
        if kind <= 5:
            other = self.random.choice(self._tables)
            if chance(self.random, 33):
                joined = f"<cross_join> {other.name} AS r"
            else:
                joined = f"<join> {other.name} AS r ON <condition>"
            scope = [Table("l", table.columns), Table("r", other.columns)]
            return f"{table.name} AS l {joined}", scope
        if kind == 6:
            columns = [f'"s{number}"' for number in range(self.random.randint(1, 2))]
            return "(<subquery>) AS s", [Table("s", columns)]

        rows = "VALUES (0, <constant>){, (1, <constant>)}{, (2, <constant>)}"
        return f"(SELECT column1 AS id, column2 AS w FROM ({rows})) AS x", [Table("x", ['"w"'])]

    def _list(self, item: str, maximum: int) -> str:
        return " , ".join([item] * (self._width or self.random.randint(1, maximum)))

    def _bind(self, parameter: Value) -> str:
        self.parameters.append(parameter)
        return "?"

    def _from_any_table(self, text: str, depth: int = 7) -> str:
        table = self.random.choice(self._tables)
        return self._within([table], text.replace("$table", table.name), depth)

    def _within(self, scope: list[Table], text: str, depth: int = 7) -> str:
        outer_scope = self._scope
        self._scope = scope
        expanded = self.expand(text, depth)
        self._scope = outer_scope
        return expanded
