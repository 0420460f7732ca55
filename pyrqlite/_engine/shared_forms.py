"""Let statements that differ only in their values, or in the number of values, share one plan.

| statement                    | shared form                            |
|------------------------------|----------------------------------------|
| an INSERT of literals        | the INSERT with parameters             |
| an INSERT of many rows       | the INSERT of one row, run for each    |
| a statement with an IN list  | the same, with the list padded         |
"""

from pyrqlite._database.state.call_options import CallOptions
from pyrqlite._engine.engine_session import EngineSession
from pyrqlite._sql.in_lists import MIN_PADDED_LENGTH, pad_lists
from pyrqlite._sql.literal_inserts import bind_literals
from pyrqlite._sql.parameters import Parameters
from pyrqlite._sql.repeated_rows import first_row
from pyrqlite._sql.statement import Statement, parse


def shared_form(
    session: EngineSession, sql: str, parameters: Parameters, options: CallOptions
) -> tuple[Statement, Parameters, CallOptions]:
    """Parse a statement. If it has a shared form, return that, with `sql` kept in the options."""
    if not isinstance(parameters, (tuple, list)):
        return parse(sql), parameters, options

    if not parameters and (bound := bind_literals(sql, session.literal_inserts)):
        return *bound, options.replace(original_sql=sql.strip().rstrip(";"))

    if len(parameters) >= MIN_PADDED_LENGTH:
        row = first_row(sql, parameters)
        if row and not (options.queue or session.pipelines):
            return row, parameters, options.replace(multi_row_sql=sql)
        if padded := pad_lists(sql, parameters):
            return *padded, options.replace(original_sql=sql)

    return parse(sql), parameters, options
