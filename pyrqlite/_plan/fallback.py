"""The signals that the client cannot run a statement, so that the server has to."""


class NeedsServer(Exception):
    """The sandbox might not give the server's result. The text says why, for a warning."""


class SandboxLost(NeedsServer):
    """The same, and the local SQLite does not have the state of the transaction any more."""
