"""Replace the sandbox's `pragma_*` tables, for the views and triggers of attached files."""

from collections.abc import Iterator
from typing import Any

import apsw

from pyrqlite._runtime.fork_safety import fork_barrier
from pyrqlite._sql.pragmas.pragma_table import Setting
from pyrqlite.errors import NotSupportedError


def define_setting_table(sqlite: apsw.Connection, name: str, setting: Setting) -> None:
    """Make the table of the PRAGMA `name` report `setting`."""
    with fork_barrier():
        from apsw.ext import VTColumnAccess, make_virtual_module

    def rows(schema: str = "main") -> Iterator[tuple[int | str]]:
        if schema != "main":
            raise NotSupportedError(
                f"a view or trigger cannot read pragma_{name} of {schema}: read it in the query"
            )
        yield (setting.value,)

    table: Any = rows
    table.columns = (setting.column,)
    table.column_access = VTColumnAccess.By_Index
    make_virtual_module(sqlite, f"pragma_{name}", table, eponymous_only=True)
