"""Describe and classify the exceptions of sockets, TLS and HTTP libraries."""

import os

from pyrqlite._transport.sans_io import HandshakeAborted, NotSent
from pyrqlite.errors import NotSupportedError


def refuse_subinterpreter(error: ImportError) -> None:
    """Raise NotSupportedError if an extension module has refused to load in a subinterpreter."""
    if "subinterpreter" in str(error):
        raise NotSupportedError(
            f"pyrqlite cannot run in a subinterpreter ({error}): use a thread or a process"
        ) from error


def reason(error: BaseException, awaited: str = "response", seconds: float | None = None) -> str:
    """Describe a network error for the user.

    For a timeout, `awaited` and `seconds` fill in a message such as "no response within 5 s".
    """
    import ssl

    error = innermost(error)
    if isinstance(error, TimeoutError) and seconds is not None and not error.errno:
        return f"no {awaited} within {round(seconds, 3):g} s"
    if isinstance(error, ssl.SSLCertVerificationError):
        return f"TLS certificate not accepted ({error.verify_message}): check the host name and `ca_cert`"
    if isinstance(error, ssl.SSLError) and "WRONG_VERSION_NUMBER" in str(error):
        return "this port does not use TLS: try http://"
    if isinstance(error, OSError) and error.errno and "Connect call failed" in str(error):
        return os.strerror(error.errno)  # asyncio leaves the reason out

    return getattr(error, "strerror", None) or str(error) or type(error).__name__


def connect_error(error: BaseException, seconds: float | None = None) -> NotSent:
    """Build the error for a failed connection attempt. `seconds` is the connect timeout."""
    import ssl

    message = reason(error, "connection", seconds)

    # SSLZeroReturnError means that the peer has announced its close.
    closed_by_peer = (ConnectionResetError, ssl.SSLEOFError, ssl.SSLZeroReturnError)
    if isinstance(innermost(error), closed_by_peer):
        return HandshakeAborted(message)
    return NotSent(message)


def innermost(error: BaseException) -> BaseException:
    """Unwrap urllib3 and requests exceptions, and return the root cause."""
    wrapped = (getattr(error, "reason", None), *error.args[-1:], error.__cause__)
    for cause in wrapped:
        if isinstance(cause, BaseException):
            return innermost(cause)
    return error


def is_timeout(error: BaseException) -> bool:
    """Return whether `error` is a timeout raised by Python rather than by the kernel.

    Both are TimeoutError, but only the kernel's has an errno.
    """
    return isinstance(error, TimeoutError) and error.errno is None
