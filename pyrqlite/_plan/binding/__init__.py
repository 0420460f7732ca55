"""Name resolution: which tables, columns, views and triggers a statement refers to.

used_tables          the tables read and written, as reported by SQLite's authorizer
cascades             indirect writes by triggers, foreign keys and REPLACE, from syntax trees
where_terms          the equality conditions in WHERE and ON that restrict each table
column_values        the values that an INSERT or UPDATE assigns to columns
null_values          whether such a value may be NULL
result_columns       result column names and types, and the SQL that encodes their values
statement_shape      syntactic checks that need no schema
schema_copy          an empty copy of the server's schema in the client's SQLite
lazy_schema_copy     creates objects in that copy on demand
system_table_names   the names and definitions of the driver's own tables

Special cases, which an ordinary transaction does not use:

index_expressions    an index's expressions, as a query on its table would spell them
vector_tables        the tables that a write to `vec0` changes
"""
