"""Check that the nodes have what `load_extension` would give to a connection.

rqlited loads extensions only when it starts. If it lacks a new function, a statement that calls the
function fails. But if it lacks a replacement for a built-in function, results would differ silently.
"""

from contextlib import closing

import apsw

from pyrqlite._database.delivery.send import send_query
from pyrqlite._database.state.session import Session
from pyrqlite._transport.sans_io import Flow
from pyrqlite.errors import NotSupportedError

_ADDED = "SELECT lower(name), narg FROM pragma_function_list WHERE NOT builtin"
_ONLY_BUILT_IN = "SELECT lower(name) FROM pragma_function_list GROUP BY 1 HAVING min(builtin)"


def check_extension(session: Session, path: str, entrypoint: str | None) -> Flow[None]:
    """Raise NotSupportedError if an extension replaces a function that the leader has not replaced."""
    defined = _functions_of(path, entrypoint)
    if not defined:
        return

    [result] = (yield from send_query(session, [_ONLY_BUILT_IN])).results
    replaced = defined.intersection(name for [name] in result.check().values)
    if replaced:
        raise NotSupportedError(
            f"the extension replaces {min(replaced)}(), but statements run on the nodes, which have "
            "the built-in function: start every node with -extensions-path"
        )


def _functions_of(path: str, entrypoint: str | None) -> set[str]:
    """Return the functions that an extension defines, by loading it into a scratch database."""
    with closing(apsw.Connection(":memory:")) as scratch:
        before = set(scratch.execute(_ADDED))
        scratch.enable_load_extension(True)
        try:
            scratch.load_extension(path, entrypoint)
        except apsw.ExtensionLoadingError:
            return set()  # the file may be installed only on the nodes
        return {name for name, _ in set(scratch.execute(_ADDED)) - before}
