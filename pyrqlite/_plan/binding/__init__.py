"""Name resolution: which tables, columns, views and triggers a statement refers to.

used_tables          the tables that it reads and writes, as SQLite reports them when it compiles it
cascades             the further writes of triggers, foreign keys and REPLACE, derived from syntax trees
where_terms          the equalities in WHERE and ON that limit the rows of each table
column_values        the values that an INSERT or UPDATE gives to columns
result_columns       the names and types of the columns of a query, and the SQL that packs their values
statement_shape      small questions that need no schema
schema_copy          an empty copy of the server's schema in the client's SQLite
lazy_schema_copy     the filling of such a copy on demand
system_table_names   the names and definitions of the driver's own tables
"""
