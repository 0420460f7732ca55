"""SQL as SQLite reads it: tokens, syntax trees, parameters and the schema. Nothing here does network I/O.

The driver must understand a statement to route it, to make it deterministic, and to know what it reads and writes.

    text --tokenizer--> tokens --statement--> Statement --grammar/--> tree

A tree is never printed. To rewrite a statement, `text_edits` changes its text at the spans of nodes.

To add a clause of SQL:

1. In `tree.py`, give its node a field, or add a class of nodes. Keep the fields in the order of the text. A field
   that holds a node or a list of nodes is found by `AstNode.walk`, with the calls and subqueries in it.
2. In `grammar/`, read it in the method of its rule: `queries.py` for SELECT, `dml.py` for INSERT, UPDATE and
   DELETE, `ddl.py` for CREATE, ALTER and DROP, `expressions.py` for operators and calls, `parser.py` for the rest.
3. If some supported rqlite lacks it, give it a `case` in `feature_versions._feature_of`. Add the class of its
   node to `_KINDS` there, or it is not found inside of another statement.
4. If it changes which rows are read or written, `_plan` must learn that. Begin with the allowlist in
   `_plan/conflicts/read_set_completeness.py`: it rejects a new class of nodes, but does not notice a new field.
   `_plan/sandboxing/supported_sql.py` must refuse it if the client's SQLite may do it differently. These list
   the clauses of SELECT one by one: `result_columns`, `keyset_pagination`, `sandbox_plan` and `scans`.
5. Generate it in `tests/unit/sql/random_sql.py`, whose statements `test_grammar.py` checks against SQLite.

Until then, a statement with that clause is a `tree.Unknown`: the server runs it, or the driver refuses it if it
would need a rewrite.

The other modules:

    parameters          number the placeholders, and check the values for them
    repeated_rows       reduce an INSERT of many rows of placeholders to its first row
    in_lists            pad IN lists, so that similar lengths share a plan
    template            t-strings as SQL with placeholders
    schema              the model of tables, indexes, views and triggers
    schema_queries      the queries from whose results that model is built
    planner_statistics  the results of ANALYZE, which a sandbox copies
    table_clauses       the clauses of a CREATE TABLE that a rebuild must keep
    pragma              classify PRAGMAs; refuse what would change only one connection of a node
    volatile_functions  the functions that read a clock, a random source or the state of a connection
    writing_functions   the functions of extensions that write from within a query
    like_to_glob        emulate PRAGMA case_sensitive_like
    script_file         check a file of SQL before it is loaded
    identifiers         compare and quote names. A "folded" name, in all packages, is the result of `fold`
    literals            write floats and texts as exact SQL
    operator_chains     join many terms within SQLite's expression depth limit
    minify              shorten the driver's own SQL
"""
