"""Overrides for SQLAlchemy's test requirements: "open" is supported, "closed" is not."""

from collections.abc import Iterable, Mapping

from sqlalchemy.testing import exclusions
from sqlalchemy.testing.requirements import SuiteRequirements

# Disabled by default, but enabled for SQLite in SQLAlchemy's own tests.
OPEN_LIKE_SQLITE = (
    "autocommit",
    "check_constraint_reflection",
    "computed_columns",
    "computed_columns_reflect_persisted",
    "computed_columns_stored",
    "computed_columns_virtual",
    "create_table_as",
    "create_temp_table_as",
    "ctes",
    "ctes_with_values",
    "date_historic",
    "datetime_historic",
    "datetime_literals",
    "expression_server_defaults",
    "fetch_expression",
    "fetch_offset_with_options",
    "fk_constraint_option_reflection_ondelete_noaction",
    "fk_constraint_option_reflection_ondelete_restrict",
    "fk_constraint_option_reflection_onupdate_restrict",
    "float_or_double_precision_behaves_generically",
    "foreign_key_constraint_name_reflection",
    "foreign_key_constraint_option_reflection_ondelete",
    "foreign_key_constraint_option_reflection_onupdate",
    "has_temp_table",
    "index_ddl_if_exists",
    "indexes_check_column_order",
    "indexes_with_expressions",
    "infinity_floats",
    "inline_check_constraint_reflection",
    "isolation_level",
    "json_array_indexes",
    "json_type",
    "legacy_unconditional_json_extract",
    "nvarchar_types",
    "order_by_collation",
    "percent_schema_names",
    "precision_numerics_retains_significant_digits",
    "reflect_table_options",
    "reflects_pk_names",
    "repeated_column_foreign_keys",
    "repeated_remote_col_foreign_keys",
    "server_defaults",
    "skip_autocommit_rollback",
    "supports_bitwise_and",
    "supports_bitwise_not",
    "supports_bitwise_or",
    "supports_bitwise_shift",
    "supports_bitwise_xor",
    "table_ddl_if_exists",
    "tuple_in_w_empty",
    "temp_table_names",
    "temporary_views",
    "unicode_ddl",
    "update_from",
    "view_column_reflection",
    "view_reflection",
    "views",
    "window_functions",
    "window_range",
    "window_range_numeric",
)
# Enabled by default, but disabled for SQLite in SQLAlchemy's own tests.
CLOSED_LIKE_SQLITE = dict.fromkeys(
    (
        "implicitly_named_constraints",
        "json_index_supplementary_unicode_element",
        "parens_in_union_contained_select_w_limit_offset",
        "parens_in_union_contained_select_wo_limit_offset",
    ),
    "SQLite has it not",
)

# Supported here, although SQLAlchemy disables them for SQLite. For example, savepoints need no
# workaround, and connections do not block each other.
OPEN = (
    "dbapi_lastrowid",
    "emulated_lastrowid",
    "emulated_lastrowid_even_with_sequences",
    "independent_connections",
    "savepoints",
    "tuple_in",  # SQLAlchemy looks for a version of SQLite in the driver's module
    "update_nowait",
)
CLOSED = {
    "schemas": "a second schema is an attached file, and rqlite has one database",
    "regexp_match": "the server has no regexp() unless an extension brings it",
    "server_side_cursors": "the tests recognize only the cursors of SQLAlchemy's own dialects",
}


def set_flags(requirements: type, opened: Iterable[str], closed: Mapping[str, str]) -> None:
    """Set flags on a requirements class. `closed` maps names to skip reasons."""
    for name in opened:
        setattr(requirements, name, property(lambda self: exclusions.open()))
    for name, reason in closed.items():
        setattr(requirements, name, _closed_requirement(reason))


def _closed_requirement(reason: str) -> property:
    return property(lambda self: exclusions.skip_if(lambda: True, reason))


class Requirements(SuiteRequirements):
    """The requirements of the compliance suite, with overrides for SQLite and rqlite."""

    def get_order_by_collation(self, config: object) -> str:
        return "NOCASE"


set_flags(Requirements, (*OPEN_LIKE_SQLITE, *OPEN), CLOSED_LIKE_SQLITE | CLOSED)
