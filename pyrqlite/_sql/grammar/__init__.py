"""A parser for SQLite's grammar, by recursive descent: one method for each rule.

The class in each module inherits the rules of the one above it:

    token_reader  TokenReader      peek, accept, expect; names
    expressions   ExpressionRules  operators, calls, windows, ORDER BY
    queries       QueryRules       SELECT, VALUES, WITH, FROM, LIMIT
    dml           WriteRules       INSERT, UPDATE, DELETE, upserts, RETURNING
    ddl           DDLRules         CREATE, ALTER, DROP, constraints
    parser        Parser           whole statements, transaction control, PRAGMA; the entry points

For a new clause, add a field to its node in `_sql/tree.py`, and read it in the method of that rule. Pass each new
node through `TokenReader.span`, since rewrites need its place in the text. `_sql/__init__.py`
lists the further steps.

The grammar accepts all that SQLite accepts, and a little more: the server decides whether a statement is valid.

Source of the rules: https://www.sqlite.org/lang.html
"""
