"""A recursive descent parser for SQLite's grammar, with one method per rule.

Each class in this list inherits from the class above it:

    token_reader  TokenReader      peek, accept, expect; names
    expressions   ExpressionRules  operators, calls, windows, ORDER BY
    queries       QueryRules       SELECT, VALUES, WITH, FROM, LIMIT
    dml           WriteRules       INSERT, UPDATE, DELETE, upserts, RETURNING
    ddl           DDLRules         CREATE, ALTER, DROP, constraints
    parser        Parser           whole statements, transaction control, PRAGMA; the entry points

To support a new clause, add a field to its node in `_sql/tree.py` and parse it in the method for
that rule. Pass every new node through `TokenReader.span`, because rewrites need its position in
the SQL text. `_sql/__init__.py` lists the remaining steps.

The parser is slightly more permissive than SQLite. The server decides whether a statement is valid.

Reference: https://www.sqlite.org/lang.html
"""
