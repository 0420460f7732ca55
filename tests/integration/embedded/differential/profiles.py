"""Server configurations for the differential tests. Each applies to both kinds of server."""

from tests.support.rqlited import NodeOptions, User

PASSWORD = "secret"
ALL_PERMISSIONS = (
    *("all", "execute", "query", "backup", "load", "snapshot", "status", "ready", "remove"),
    *("leader-ops", "ui", "join", "join-read-only", "join-read-replica"),
)
BOTH = ("query", "execute")

PROFILES = {
    "plain": NodeOptions(),
    "fk": NodeOptions(foreign_keys=True),
    "origin": NodeOptions(extra=("-http-allow-origin", "https://example.org")),
    "auth": NodeOptions(
        users=(
            *(User(name, PASSWORD, (name,)) for name in ALL_PERMISSIONS),
            User("colon", "a:b:c", BOTH),
            User("ümlaut", "pässwörd", BOTH),
        )
    ),
    "star": NodeOptions(
        users=(
            User("*", "", ("query", "ready")),
            User("execute", PASSWORD, ("execute",)),
            User("all", PASSWORD, ("all",)),
        )
    ),
}
