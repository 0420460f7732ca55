"""Generate random, mostly valid SQL from https://www.sqlite.org/syntaxdiagrams.html."""

import re
from random import Random

from tests.support.generators.grammar import Grammar, parse_rules

_GRAMMAR = """
statement: <query> ! <query> ! <write> ! <write> ! <create> ! <create> ! <alter> ! <other>
    ! EXPLAIN {QUERY PLAN} <write>
name: a ! b ! "a" ! [b] ! `a` ! 'b' ! "x""y" ! é ! key ! end ! replace ! filter ! over ! window ! like
object: <name> ! main . <name>
number: 1 ! 0 ! 2 ! 007 ! 1.5 ! .5 ! 2. ! 1e2 ! 1_0 ! 0x1F ! 0xffffffffffffffff ! 9223372036854775808
literal: <number> ! <number> ! 'a' ! 'it''s;' ! '' ! x'00fF' ! NULL
prefix: - ! + ! ~ ! NOT
infix: OR ! AND ! = ! == ! <> ! != ! < ! <= ! > ! >= ! & ! | ! << ! >> ! + ! - ! * ! / ! % ! || ! -> ! ->>
    ! IS {NOT} {DISTINCT FROM} ! {NOT} LIKE ! {NOT} GLOB ! {NOT} MATCH
postfix: ISNULL ! NOTNULL ! NOT NULL ! COLLATE nocase ! {NOT} IN ( <number>, )
column: a ! b ! t . a
formula: <column> ! <formula> <infix> <formula> ! <formula> <infix> <formula> ! <prefix> <formula>
    ! <formula> <postfix> ! <formula> {NOT} BETWEEN <formula> AND <formula> ! <column>
    ! <formula> LIKE <column> {<infix> <column>} ESCAPE <formula>
atom: <literal> ! <name> ! <object> . <name> ! ?1 ! ?2 ! TRUE ! CURRENT_TIME
e: <atom> ! <atom> ! <e> <infix> <e> ! <e> <infix> <e> ! <prefix> <e> ! <e> <postfix> ! ( <e>, ) ! <call>
    ! <e> {NOT} REGEXP <atom> {ESCAPE <e>} ! <e> {NOT} BETWEEN <atom> AND <e> ! <e> {NOT} IN <among>
    ! CAST ( <e> AS {<type>} ) ! CASE {<e>} WHEN <e> THEN <e> {WHEN <e> THEN <e>} {ELSE <e>} END
    ! {EXISTS} ( <query> ) ! RAISE ( <raise> )
raise: IGNORE ! ABORT , <e> ! FAIL , 'no' ! ROLLBACK , 'no'
among: ( ) ! ( <e>, ) ! ( <query> ) ! <object> {( <e>, )}
type: INT ! <name> <name> ! VARCHAR ( 10 ) ! DECIMAL ( + 10 , - 2 )
distinct: DISTINCT ! ALL
call: f ( {*} ) {OVER <name>} ! "f" ( {<distinct>} <e>, {<order>} ) {FILTER ( WHERE <e> )} {OVER <window>}
window: ( {w} {PARTITION BY <e>,} {<order>} {<frame>} )
frame: <unit> <low> {EXCLUDE <excluded>} ! <unit> BETWEEN <low> AND <high>
unit: ROWS ! RANGE ! GROUPS
low: UNBOUNDED PRECEDING ! CURRENT ROW ! <e> PRECEDING
high: UNBOUNDED FOLLOWING ! CURRENT ROW ! <e> FOLLOWING
excluded: NO OTHERS ! CURRENT ROW ! GROUP ! TIES
direction: ASC ! DESC
term: <e> {<direction>} ! <e> {<direction>} NULLS FIRST ! <e> NULLS LAST
order: ORDER BY <term>,
limit: LIMIT <e> {OFFSET <e>} ! LIMIT <e> , <e>
with: WITH {RECURSIVE} <common>,
common: <name> {( <name>, )} AS {MATERIALIZED} ( <query> ) ! <name> AS NOT MATERIALIZED ( <query> )
query: {<with>} {<core> <compound>} <select> {<order>} {<limit>} ! {<with>} {<core> <compound>} <core>
compound: UNION {ALL} ! EXCEPT ! INTERSECT
core: <select> ! VALUES <row>,
row: ( <e> , <e> )
select: SELECT {<distinct>} <result>, {FROM <sources>} {WHERE <e>} {GROUP BY <e>,} {HAVING <e>}
    {WINDOW <name> AS <window>}
alias: AS <name> ! <name>
result: <e> {<alias>} ! <e> ! * ! <name> . *
sources: <source> ! <sources> <join> <source> {ON <e>} ! <sources> <join> <source> USING ( <name>, )
join: , ! JOIN ! {NATURAL} LEFT {OUTER} JOIN ! RIGHT JOIN ! OUTER FULL JOIN ! INNER JOIN ! CROSS JOIN
source: <object> {<alias>} {<hint>} ! <object> ( {<e>,} ) {<alias>} ! ( <query> ) {<alias>}
    ! ( <sources> ) {<alias>}
hint: NOT INDEXED ! INDEXED BY <name>
resolution: ROLLBACK ! ABORT ! FAIL ! IGNORE ! REPLACE
insert: INSERT {OR <resolution>} ! REPLACE
target: <object> {AS <name>}
write: {<with>} <change> {RETURNING <result>,}
change: <insert> INTO <target> {( <name>, )} <rows> ! DELETE FROM <target> {<hint>} {WHERE <e>}
    ! UPDATE {OR <resolution>} <target> {<hint>} SET <assignment>, {FROM <sources>} {WHERE <e>}
rows: DEFAULT VALUES ! <query> ! VALUES <row>, {<upsert>} {<upsert>} {ON CONFLICT DO <do>}
upsert: ON CONFLICT ( <term>, ) {WHERE <e>} DO <do>
do: NOTHING ! UPDATE SET <assignment>, {WHERE <e>}
assignment: <name> = <e> ! ( <name>, ) == <e>
new: {IF NOT EXISTS} <object>
create: CREATE {TEMP} TABLE <new> ( <definition>, {, <rule>,} ) {<option>,}
    ! CREATE TABLE <new> ( <definition>, {, <rule> <rule>} ) ! CREATE TABLE <new> AS <query>
    ! CREATE {UNIQUE} INDEX <new> ON <name> ( <term>, ) {WHERE <e>}
    ! CREATE {TEMPORARY} VIEW <new> {( <name>, )} AS <query>
    ! CREATE VIRTUAL TABLE <new> USING <name> {( <definition>, )}
    ! CREATE {TEMP} TRIGGER <new> {<timing>} <event> ON <object> {FOR EACH ROW} {WHEN <e>}
      BEGIN <step> ; {<step> ;} END
timing: BEFORE ! AFTER ! INSTEAD OF
event: INSERT ! DELETE ! UPDATE {OF <name>,}
step: <query> ! <insert> INTO <name> <rows> ! UPDATE <name> SET <assignment>, ! DELETE FROM <name> {WHERE <e>}
option: STRICT ! WITHOUT ROWID
definition: <name> {<type>} {<constraint>} {<constraint>} {<constraint>}
conflict: {ON CONFLICT <resolution>}
constraint: {NOT} NULL <conflict> ! PRIMARY KEY {<direction>} <conflict> {AUTOINCREMENT} ! UNIQUE <conflict>
    ! CONSTRAINT <name> ! CHECK ( <e> ) ! DEFAULT <default> ! COLLATE <name> ! <references> ! <deferrable>
    ! {GENERATED ALWAYS} AS ( <e> ) {STORED} ! AS ( <e> ) VIRTUAL
default: {-} <literal> ! ( <e> ) ! <name> ! CURRENT_TIMESTAMP ! FALSE
rule: CONSTRAINT <name> ! PRIMARY KEY ( <term>, {AUTOINCREMENT} ) <conflict> ! UNIQUE ( <term>, ) <conflict>
    ! CHECK ( <e> ) <conflict> ! FOREIGN KEY ( <name>, ) <references> {<deferrable>}
references: REFERENCES <name> {( <name>, )} {ON DELETE <action>} {MATCH <name>} {ON UPDATE <action>}
action: CASCADE ! RESTRICT ! NO ACTION ! SET NULL ! SET DEFAULT
deferrable: {NOT} DEFERRABLE {INITIALLY DEFERRED} ! DEFERRABLE INITIALLY IMMEDIATE
alter: ALTER TABLE <object> <alteration> ! DROP <kind> {IF EXISTS} <object>
alteration: RENAME TO <name> ! RENAME {COLUMN} <name> TO <name> ! ADD {COLUMN} <definition> ! DROP {COLUMN} <name>
kind: TABLE ! INDEX ! VIEW ! TRIGGER
other: <control> ! <control> ! ANALYZE {<object>} ! REINDEX {<object>} ! VACUUM {<name>} {INTO <e>}
    ! ATTACH {DATABASE} <e> AS <e> {KEY <e>} ! DETACH {DATABASE} <e> ! <pragma>
pragma: PRAGMA <object> {= <setting>} ! PRAGMA <object> ( <setting> )
setting: <name> ! {-} 1 ! + 1.5 ! ON ! DELETE ! DEFAULT
control: BEGIN {<behavior>} {<transaction>} ! COMMIT {<transaction>} ! END {<transaction>} ! SAVEPOINT <name>
    ! ROLLBACK {<transaction>} {TO <savepoint>} ! RELEASE <savepoint>
savepoint: {SAVEPOINT} <name>
behavior: DEFERRED ! IMMEDIATE ! EXCLUSIVE
transaction: TRANSACTION {<name>}
"""
_KEYWORDS = sorted(set(re.findall(r"\b[A-Z_]{2,}", _GRAMMAR)))
_GAPS = [" "] * 12 + ["\n\t", "/* ; ' */", " -- ) \n"]


class _Syntax(Grammar):
    rules = parse_rules(_GRAMMAR)
    flat = ("atom", "column", "infix", "literal", "name", "postfix", "prefix")


def words_of(rule: str, random: Random, depth: int = 6) -> list[str]:
    """Return the tokens of a random expansion of `rule`. `depth` limits recursion."""
    return _Syntax(random).expand(f"<{rule}>", depth + 1).split()


def join_randomly(words: list[str], random: Random) -> str:
    """Join tokens into SQL with random letter case, whitespace and comments."""
    return "".join(random.choice(_GAPS) + random.choice((word, word.lower())) for word in words)


def mutate_tokens(words: list[str], random: Random) -> list[str]:
    """Randomly delete, insert or replace a token, to find syntax that the diagrams omit."""
    place = random.randrange(len(words))
    added = random.choice(([], [random.choice(words)], [random.choice(_KEYWORDS)]))
    return [*words[:place], *added, *words[place + random.randint(0, 1) :]]
