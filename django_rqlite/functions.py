"""Plain SQL replacements for the functions that Django's SQLite backend implements in Python.

A template contains `%(expressions)s` at most once. To reuse its arguments, it names them a, b and c
in a let-expression. It reads a CTE that holds the arguments only once, and not through a WHERE
clause: SQLite copies the CTE for each such use, so nested calls would multiply.

Some functions have no plain SQL equivalent. rqlite's SQLite build lacks math functions, REGEXP and
hashes, so an extension or the client computes these (see `client_functions`). `COT(angle)` becomes:

>>> template_of("COT", {"tan"}) % {"expressions": "angle"}
'(1.0/tan(angle))'

`Reverse`, `LPad` and `RPad` refuse bytes and text with a NUL, and `Repeat` anything but text. In the
schema, and around a window or `Count("*")`, `Reverse` needs a `max_length`, and a write fails if a
value is out of the SQL's range: a string much longer than that, a quotient above 4e15 for a non-integer
`Mod`, or a magnitude outside 1e-290 to 1e290 for `Mod` and `Sqrt`. Such SQL takes up to 15 kB for a
time zone, and 18 kB for `Sqrt` without the extension.
"""

import math
from collections.abc import Callable, Container
from itertools import batched
from typing import NamedTuple

from django.db.utils import NotSupportedError

from django_rqlite.let_expressions import bind

_LIST = "json_group_array(%(distinct)s%(expressions)s)"


class FunctionTemplate(NamedTuple):
    """An SQL template and the lowercase names of the server functions it requires.

    `has_loop` marks a template that uses a recursive CTE. Schema expressions cannot contain
    subqueries, so they fall back to the function's next template.
    """

    sql: str
    needs: frozenset[str] = frozenset()
    has_loop: bool = False


def _with_names(arguments: str, body: str, *needs: str) -> FunctionTemplate:
    """Return a template whose `body` refers to its arguments by name, such as `a,b`."""
    sql = bind(arguments, "%(expressions)s", body.replace("%", "%%"))
    return FunctionTemplate(sql, frozenset(needs))


def _refusal(message: str) -> str:
    """Return an SQL expression that makes the driver raise NotSupportedError with `message`."""
    # See pyrqlite/_protocol/sql_errors.py. Keep this spelling: schemas store these expressions.
    return f"json_extract('{{}}','pyrqlite refuses: {message}')"


def _repeated(count: str, text: str) -> str:
    return f"replace(hex(zeroblob({count})),'00',{text})"


def _server_call(needs: str) -> FunctionTemplate:
    return FunctionTemplate(f"{needs}(%(expressions)s)", frozenset({needs}))


def _is_number(value: str) -> str:
    """Return a condition that is true for a number, also as text. For the rest, math gives NULL."""
    return f"{value}=CAST({value} AS NUMERIC)"


def _only_text(function: str, *others: str) -> str:
    """Return a CASE branch that refuses the values of `a` whose characters SQL cannot count."""
    texts = "||".join(["a", *others])
    refusal = _refusal(f"{function} takes neither bytes nor text with a NUL character")
    return f"WHEN typeof(a)='blob' OR instr({texts},char(0)) THEN {refusal}"


def _upper_half(value: str) -> str:
    """Return SQL that rounds a REAL to 26 bits. The product of two such numbers is exact."""
    return f"({value}*{2**27 + 1}.0-{value}*{2**27}.0)"


# In this range, a REAL can be split and multiplied without overflow or underflow.
_SPLITTABLE = "BETWEEN 1e-290 AND 1e290"


def _refine_root(value: str, estimate: str) -> str:
    """Return SQL that refines an `estimate` of the square root of `value` to full precision.

    The estimate must be accurate to eight digits.
    """
    root = _upper_half(estimate)
    return f"{root}+({value}-{root}*{root})/(1.5*{root}+{value}/(2*{root}))"


def _root(value: str) -> str:
    """Return SQL for a square root, iterating Newton's method until it stops decreasing."""
    return (
        f"(WITH RECURSIVE _root(v,x) AS (SELECT {value}+0.0,max({value}+0.0,1.0) UNION ALL "
        "SELECT v,(x+v/x)/2 FROM _root WHERE v>0 AND (x+v/x)/2<x) "
        f"SELECT CASE WHEN v {_SPLITTABLE} THEN {_refine_root('v', 'min(x)')} "
        "WHEN v>0 THEN min(x) WHEN v=0 THEN 0.0 END FROM _root)"
    )


def _root_without_loop() -> FunctionTemplate:
    """Return a square root template that unrolls five iterations of Newton's method.

    The initial estimate halves the argument's decimal exponent.
    """
    estimate = "('3.1e'||(substr(printf('%%.0e',a),3)>>1))"
    for _ in range(5):
        estimate = f"(({estimate}+a/{estimate})/2)"

    return _with_names(
        "a",
        f"CASE WHEN NOT {_is_number('a')} THEN NULL "
        f"WHEN a+0 {_SPLITTABLE} THEN {_refine_root('a', estimate)} WHEN a+0=0 THEN 0.0 "
        f"WHEN a+0>0 THEN {_refusal('Sqrt takes no number outside of 1e-290 to 1e290 here')} END",
    )


_OF_TEXT = f"WHEN NOT {_is_number('a')} OR NOT {_is_number('b')} THEN NULL"
# SQLite's % operator truncates REAL operands, so it is correct only for whole numbers.
_OF_WHOLE_NUMBERS = (
    "WHEN a=CAST(a AS INTEGER) AND b=CAST(b AS INTEGER) "
    f"AND max(abs(a+0.0),abs(b+0.0))<{2**63}.0 THEN (a+0.0)%%(b+0.0)"
)
# An operand for that operator, as a REAL.
WHOLE_NUMBER = _with_names(
    "a",
    f"CASE WHEN a=CAST(a AS INTEGER) AND abs(a+0.0)<{2**63}.0 THEN a+0.0 WHEN {_is_number('a')} "
    f"THEN {_refusal('Mod of integer fields takes only integers here')} END",
).sql
# Binary long division: repeatedly subtract the largest b * 2^n that fits. Every step is exact.
# `r` is the remainder so far, `p` is b * 2^n, and `up` is true while `p` is still being doubled.
# As in SQLite's mod(), the result is NULL if an operand is no number, or the divisor is zero.
_REMAINDER = (
    "(WITH RECURSIVE _given(a,b) AS (SELECT %(expressions)s),"
    "_mod(r,p,up,divisor,sign) AS (SELECT abs(CASE "
    f"{_OF_TEXT} {_OF_WHOLE_NUMBERS.replace('%', '%%')} "
    "WHEN b+0.0<>0 AND abs(a+0.0)<9e999 THEN a+0.0 END),"
    "abs(b+0.0),1,abs(b+0.0),CASE WHEN a+0.0<0 THEN -1 ELSE 1 END FROM _given UNION ALL "
    "SELECT CASE WHEN up OR r<p THEN r ELSE r-p END,CASE WHEN up AND p<=r/2 THEN p*2 WHEN up THEN p ELSE p/2 END,"
    "up AND p<=r/2,divisor,sign FROM _mod WHERE r>=divisor) "
    "SELECT min(r)*min(sign)+0.0 FROM _mod)"
)


def _remainder_without_loop() -> FunctionTemplate:
    """Return a non-recursive MOD template that computes `a - quotient * b`.

    Both factors are split into high and low halves, so the four partial products are exact.
    """
    quotient = "CAST((a+0.0)/b AS INTEGER)"
    upper = _upper_half("b")

    rest = "a"
    for factor in (f"({quotient}/{2**26}*{2**26})", f"({quotient}%%{2**26})"):
        for half in (upper, f"(b-{upper})"):
            rest += f"-{factor}*{half}"

    return _with_names(
        "a,b",
        f"CASE {_OF_TEXT} {_OF_WHOLE_NUMBERS} WHEN abs(a+0.0)<abs(b+0.0) THEN a+0.0 "
        f"WHEN abs((a+0.0)/b)<{2**52} AND abs(b+0.0) {_SPLITTABLE} "
        # If the quotient was rounded up, the remainder has the wrong sign. Correct it by one
        # divisor.
        f"THEN {rest}+(({rest})*sign(a+0.0)<0)*sign(a+0.0)*abs(b+0.0) "
        "WHEN b+0.0<>0 AND abs(a+0.0)<9e999 "
        f"THEN {_refusal('Mod takes no fractions with a quotient above 4e15 here, nor huge numbers')} END",
    )


def _rounded(*, upward: bool) -> str:
    """Return SQL for CEILING or FLOOR of `a` that preserves its type, as SQLite does."""
    # CAST truncates toward zero. The comparison is 1 if that was the wrong direction.
    if upward:
        correction = "+(a+0>CAST(a+0 AS INTEGER))"
    else:
        correction = "-(a+0<CAST(a+0 AS INTEGER))"

    return (
        "CASE WHEN typeof(a+0)='integer' OR abs(a+0)>=9007199254740992 THEN a+0 "
        f"ELSE CAST(a+0 AS INTEGER){correction}+0.0 END"
    )


def _unless_text(body: str) -> FunctionTemplate:
    """Return a template for `body`, which is NULL if `a` is no number."""
    return _with_names("a", f"CASE WHEN {_is_number('a')} THEN {body} END")


def _reversed(text: str, longest: int) -> str:
    """Return SQL that reverses a `text` of at most `longest` characters."""
    parts = [f"substr({text},-{place},1)" for place in range(1, longest + 1)]
    while len(parts) > 1:  # SQLite limits the depth of an expression
        parts = [f"({'||'.join(group)})" for group in batched(parts, 16)]
    return parts[0]


# substr() counts from the start of the text, so halve the text until its parts are short.
# `s` is a part, `n` is its length, and `p` is its position in the text.
_REVERSE = (
    "(WITH RECURSIVE _given(a) AS (SELECT %(expressions)s),_halves(h) AS (VALUES (0),(1)),"
    f"_part(s,n,p) AS (SELECT CASE {_only_text('Reverse')} ELSE a END,length(a),0 FROM _given "
    "UNION ALL SELECT substr(s,1+h*(n/2),(n+h)/2),(n+h)/2,p+h*(n/2) FROM _part,_halves WHERE n>16) "
    "SELECT group_concat(r,'') FROM "
    f"(SELECT {_reversed('s', 16)} AS r FROM _part WHERE n<=16 ORDER BY p DESC))"
)


def reverse_without_loop(longest: int) -> str:
    """Return a non-recursive REVERSE template that rejects strings over `longest` characters."""
    refusal = _refusal(f"Reverse takes at most {longest} characters here: increase max_length")
    return _with_names(
        "a",
        f"CASE {_only_text('Reverse')} WHEN length(a)>{longest} THEN {refusal} "
        f"ELSE {_reversed('a', longest)} END",
    ).sql


def _variance(divisor: str, root: bool) -> tuple[FunctionTemplate, ...]:
    """Return templates for variance, or standard deviation if `root` is true. NULLs are ignored."""
    square = f"sum((value-_mean)*(value-_mean))/nullif({divisor},0)"
    cte = f"WITH _given(a) AS (SELECT {_LIST})"
    # OFFSET keeps SQLite from flattening the subquery, and computing the mean again for each value.
    mean = "SELECT a,(SELECT avg(value) FROM json_each(a)) AS _mean FROM _given LIMIT -1 OFFSET 0"
    source = f"({mean}),json_each(a)"

    if not root:
        return (FunctionTemplate(f"({cte} SELECT {square} FROM {source})"),)
    return (
        FunctionTemplate(f"({cte} SELECT sqrt({square}) FROM {source})", frozenset({"sqrt"})),
        FunctionTemplate(f"({cte} SELECT {_root('s')} FROM (SELECT {square} AS s FROM {source}))"),
    )


def _bitwise(of_bit: str) -> tuple[FunctionTemplate, ...]:
    """Return the template for a bitwise aggregate, computed separately for each of the 64 bits.

    `of_bit` is the SQL that aggregates one bit, such as `min({})` for BIT_AND.
    """
    terms = []
    for place in range(64):
        bit = of_bit.format(f"value>>{place}&1")
        terms.append(f"({bit}<<{place})")

    bits = "|".join(terms)
    sql = f"(WITH _given(a) AS (SELECT {_LIST}) SELECT {bits} FROM _given,json_each(a))"
    return (FunctionTemplate(sql),)


def _hash(name: str) -> tuple[FunctionTemplate, ...]:
    """Return hex digest templates for sqlean's `crypto_NAME()` and for a plain `NAME()`.

    sqlean returns a BLOB. Other extensions may return a BLOB or a hex string.
    """
    either = f"lower(CASE typeof({name}(a)) WHEN 'blob' THEN hex({name}(a)) ELSE {name}(a) END)"
    return (
        _with_names("a", f"nullif(lower(hex(crypto_{name}(a))),'')", f"crypto_{name}"),
        _with_names("a", either, name),
    )


# The hex digits of a UUID (RFC 9562): the three after its version, and its second half.
_AFTER_VERSION = "substr(hex(randomblob(2)),2)"
_SECOND_HALF = "substr('89ab',1+(random()&3),1)||substr(hex(randomblob(8)),2)"
# A UUID whose first half is the argument.
COMPLETED_UUID = f"lower(%(expressions)s||{_SECOND_HALF})"


def _uuid(first: str, version: int) -> tuple[FunctionTemplate, ...]:
    """Return a UUID template. `first` is the SQL for the first 12 hex digits."""
    return (FunctionTemplate(f"lower({first}||'{version}'||{_AFTER_VERSION}||{_SECOND_HALF})"),)


_MILLISECONDS = "CAST(round(julianday('now')*86400000) AS INTEGER)-210866760000000"  # since 1970
_PADDING = (
    f"CASE WHEN c IS NULL THEN NULL {_only_text('Padding', 'c')} "
    "WHEN b<0 THEN substr(a,1,max(length(a)+b,0)) "
)
_ON_SERVER = ("ACOS", "ASIN", "ATAN", "ATAN2", "COS", "EXP", "LN", "LOG", "SIN", "TAN")
_DEGREES_PER_RADIAN = repr(180 / math.pi)
_RADIANS_PER_DEGREE = repr(math.pi / 180)

# Shorter templates for an argument that cannot be text.
OF_NUMBERS = {
    "CEILING": _with_names("a", _rounded(upward=True)).sql,
    "FLOOR": _with_names("a", _rounded(upward=False)).sql,
    "DEGREES": f"((%(expressions)s)*{_DEGREES_PER_RADIAN})",
    "RADIANS": f"((%(expressions)s)*{_RADIANS_PER_DEGREE})",
}
TEMPLATES: dict[str, tuple[FunctionTemplate, ...]] = {
    "BITXOR": (_with_names("a,b", "(a|b)-(a&b)"),),
    "CEILING": (_unless_text(_rounded(upward=True)),),
    "FLOOR": (_unless_text(_rounded(upward=False)),),
    "DEGREES": (_unless_text(f"a*{_DEGREES_PER_RADIAN}"),),
    "RADIANS": (_unless_text(f"a*{_RADIANS_PER_DEGREE}"),),
    "PI": (FunctionTemplate(f"({math.pi!r})"),),
    "MOD": (FunctionTemplate(_REMAINDER, has_loop=True), _remainder_without_loop()),
    "SQRT": (
        _server_call("sqrt"),
        FunctionTemplate(
            "(WITH _given(a) AS (SELECT %(expressions)s) "
            f"SELECT CASE WHEN {_is_number('a')} THEN {_root('a')} END FROM _given)",
            has_loop=True,
        ),
        _root_without_loop(),
    ),
    "LPAD": (
        _with_names(
            "a,b,c",
            f"{_PADDING}WHEN length(a)>=b THEN substr(a,1,b) "
            f"ELSE substr({_repeated('b', 'c')},1,b-length(a))||a END",
        ),
    ),
    "RPAD": (_with_names("a,b,c", f"{_PADDING}ELSE substr(a||{_repeated('b', 'c')},1,b) END"),),
    "REPEAT": (
        _with_names(
            "a,b",
            # Django would multiply a number.
            "CASE WHEN b IS NULL THEN NULL WHEN typeof(a) IN ('text','null') "
            f"THEN {_repeated('b', 'a')} ELSE {_refusal('Repeat takes only text: use Cast')} END",
        ),
    ),
    "REVERSE": (FunctionTemplate(_REVERSE, has_loop=True),),
    "VAR_POP": _variance("count(value)", root=False),
    "VAR_SAMP": _variance("(count(value)-1)", root=False),
    "STDDEV_POP": _variance("count(value)", root=True),
    "STDDEV_SAMP": _variance("(count(value)-1)", root=True),
    "ANY_VALUE": (FunctionTemplate("min(%(expressions)s)"),),
    "BIT_AND": _bitwise("min({})"),
    "BIT_OR": _bitwise("max({})"),
    "BIT_XOR": _bitwise("(sum({})&1)"),
    "UUIDV4": _uuid("hex(randomblob(6))", 4),
    # The percent sign is escaped twice: for Django's template, and for the query's parameters.
    "UUIDV7": _uuid(f"printf('%%%%012x',{_MILLISECONDS})", 7),
    # 53 random bits, like Python's random().
    "RAND": (FunctionTemplate("(((random()>>11)&9007199254740991)/9007199254740992.0)"),),
    "COT": (FunctionTemplate("(1.0/tan(%(expressions)s))", frozenset({"tan"})),),
    "SIGN": (_server_call("sign"), _unless_text("(a+0>0)-(a+0<0)")),
    "POWER": (_server_call("power"), _server_call("pow")),
    **{name: (_server_call(name.lower()),) for name in _ON_SERVER},
    **{
        name: _hash(name.lower())
        for name in ("MD5", "SHA1", "SHA224", "SHA256", "SHA384", "SHA512")
    },
}
# Aggregates whose templates collect their input in a subquery.
SUBQUERY_AGGREGATES = frozenset(
    {"VAR_POP", "VAR_SAMP", "STDDEV_POP", "STDDEV_SAMP", "BIT_AND", "BIT_OR", "BIT_XOR"}
)
AGGREGATES = SUBQUERY_AGGREGATES | {"ANY_VALUE"}
MATH = frozenset({*OF_NUMBERS, *_ON_SERVER, "PI", "MOD", "SQRT", "COT", "SIGN", "POWER"})
RANDOM = frozenset({"RAND", "UUIDV4", "UUIDV7"})


class MissingFunctionError(NotSupportedError):
    """The client cannot stand in for an SQL function that the server needs."""


def template_of(
    name: str,
    functions: Container[str],
    *,
    loops: bool = True,
    is_on_client: Callable[[str], bool] = lambda _: False,
) -> str:
    """Return the first SQL template for `name` that the server's `functions` support.

    If there is none, return the first whose functions the client computes, or raise
    MissingFunctionError. If `loops` is false, recursive templates are skipped, so the caller must
    use `reverse_without_loop` for REVERSE.
    """
    for is_usable in (functions.__contains__, is_on_client):
        for template in TEMPLATES[name]:
            if all(map(is_usable, template.needs)) and (loops or not template.has_loop):
                return template.sql

    raise missing_function(name, min(TEMPLATES[name][0].needs))


def missing_function(user: str, function: str) -> MissingFunctionError:
    """Return the error for a `function` that the server lacks, and that `user` needs there."""
    return MissingFunctionError(
        f"{user} needs the SQL function {function}(), which is missing or incompatible on the "
        "server: start every rqlited with -extensions-path and an extension that provides it, such "
        "as sqlean's 'math', 'crypto' or 'regexp'. "
        'For a cluster in use, follow "Add an extension to a cluster" in the manual'
    )
