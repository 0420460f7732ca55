"""The exceptions which say that the client cannot run a statement, so that the server has to.

A transaction runs its statements in the sandbox, a SQLite in the client, wherever that gives the server's
result. The planner and the sandbox raise these exceptions where it might not. The caller then asks the server,
or refuses the statement if that is impossible too. Without them, a guess would pass for SQLite's answer.
"""


class NeedsServer(Exception):
    """The client might not compute the server's result. The message says why, and may be shown to the user."""


class SandboxLost(NeedsServer):
    """The server has to run the statement, and the sandbox no longer holds the state of the transaction."""


class SandboxStorageError(SandboxLost):
    """The sandbox cannot write its temporary file, usually because the disk is full."""
