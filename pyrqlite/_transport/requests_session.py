"""A transport built on `requests.Session`, used for the `session` option and file transfers.

The other transports open their own sockets, so only this transport supports a session's proxies and
adapters. Exceptions from `requests` do not say whether the request was sent. To avoid applying a
write twice, an exception becomes NotSent only if it proves that the node did not receive the full
request. A session that retries by itself reports only its last attempt, which proves nothing.
"""

import ssl
from collections.abc import Iterator

import requests
from requests.adapters import HTTPAdapter
from urllib3.exceptions import ConnectTimeoutError, LocationParseError, NewConnectionError

from pyrqlite._runtime.frames import hides_locals
from pyrqlite._transport.network_errors import innermost, reason
from pyrqlite._transport.sans_io import CHUNK_SIZE, NotSent, Request, Response, ResponseLost, Upload
from pyrqlite._transport.transport_options import TransportOptions
from pyrqlite.errors import InterfaceError
from pyrqlite.node import Node

_CONNECT_ERRORS = (NewConnectionError, ConnectTimeoutError)  # the first includes DNS errors


class RequestsTransport:
    """Sends requests through a `requests.Session` owned by the caller."""

    def __init__(self, options: TransportOptions, session: requests.Session) -> None:
        if options.ssl_context is not None:
            raise InterfaceError(
                "ssl_context cannot be used with a requests.Session: pass ca_cert, client_cert "
                "and client_key instead, or mount an adapter that uses your ssl_context"
            )

        self._options = options
        self._session = session

    @hides_locals  # local variables in requests and urllib3 hold the credentials
    def send(self, node: Node, request: Request) -> Response:
        options = self._options
        connect_seconds = options.connect_seconds(request)

        tls: dict[str, object] = {}
        if options.insecure:
            tls["verify"] = False
        elif options.ca_cert:
            tls["verify"] = options.ca_cert
        if options.client_cert and options.client_key:
            tls["cert"] = (options.client_cert, options.client_key)
        elif options.client_cert:
            tls["cert"] = options.client_cert

        auth = None
        if request.is_anonymous:
            auth = _anonymous
        elif "Authorization" in options.headers:
            auth = _keep

        url = f"{node}{request.target}"
        try:
            response = self._session.request(
                request.method,
                url,
                data=request.body if request.upload is None else _Body(request.upload),
                headers=dict(options.headers),
                timeout=(connect_seconds, request.timeout),
                allow_redirects=False,
                auth=auth,
                stream=True,
                **tls,  # type: ignore[arg-type]
            )
            body = _read(response, request)
        except requests.RequestException as error:
            if _was_not_sent(error) and not self._may_resend(url, request):
                raise NotSent(reason(error, "connection", connect_seconds)) from error

            cause = innermost(error)
            timed_out = isinstance(error, requests.Timeout) or isinstance(cause, TimeoutError)
            text = reason(error, "response", request.timeout)
            if request.upload is not None and request.upload.left:
                raise NotSent(text) from error
            raise ResponseLost(text, timed_out=timed_out) from error
        except LocationParseError as error:
            raise NotSent(str(error)) from error
        except OSError as error:
            raise InterfaceError(
                f"the TLS certificates cannot be read ({error}): check ca_cert, client_cert and client_key"
            ) from error

        has_failed = response.status_code != 200 or b'"error"' in body
        if has_failed and not request.kind.repeatable and _was_resent(response):
            raise ResponseLost(f"the session resent the write, and got HTTP {response.status_code}")

        headers = {name.lower(): value for name, value in response.headers.items()}
        return Response(response.status_code, headers, body, node)

    def _may_resend(self, url: str, request: Request) -> bool:
        """Return whether the session would send this write again after a node has received it."""
        if request.kind.repeatable:
            return False

        try:
            adapter = self._session.get_adapter(url)
        except requests.exceptions.InvalidSchema:
            return False
        if not isinstance(adapter, HTTPAdapter):
            return False

        retry = adapter.max_retries
        is_allowed = not retry.allowed_methods or request.method in retry.allowed_methods
        has_retries = retry.total != 0 and (retry.read != 0 or retry.status != 0)
        return is_allowed and has_retries

    def close(self) -> None:
        """Do nothing: the user closes the session."""


class _Body:
    """Wraps an upload so that requests sends it with a Content-Length header."""

    def __init__(self, upload: Upload) -> None:
        upload.begin()
        self._upload = upload
        self.read = upload.read

    def __len__(self) -> int:
        return self._upload.size

    def __iter__(self) -> Iterator[bytes]:
        return iter(self.read, b"")


def _read(response: requests.Response, request: Request) -> bytes:
    """Return the response body, or b"" if it was streamed to `request.download`."""
    if response.status_code < 200:
        # The final response is still to come. Close the connection, so that the next request does
        # not mistake that response for its own.
        response.close()
        raise requests.ConnectionError(f"{response.status_code} is not a final response")

    if request.download is None or response.status_code != 200:
        return response.content

    with response:
        length = response.headers.get("Content-Length", "")
        request.download.begin(int(length) if length.isdecimal() else None)
        for chunk in response.iter_content(CHUNK_SIZE):
            request.download.write(chunk)
    return b""


def _was_not_sent(error: requests.RequestException) -> bool:
    if isinstance(error, requests.ConnectTimeout):
        return True
    if isinstance(error, requests.exceptions.SSLError):
        # Certificate verification fails before any of the request is sent.
        return isinstance(innermost(error), ssl.SSLCertVerificationError)
    if not isinstance(error, requests.ConnectionError):
        return isinstance(
            error, (requests.exceptions.InvalidURL, requests.exceptions.InvalidSchema)
        )

    cause = error.args[0] if error.args else None
    cause = getattr(cause, "reason", cause)
    return isinstance(cause, _CONNECT_ERRORS)


def _was_resent(response: requests.Response) -> bool:
    """Return whether an earlier attempt of the session may have reached a node."""
    retry = getattr(response.raw, "retries", None)  # a custom adapter need not use urllib3
    attempts = retry.history if retry else ()
    return any(not isinstance(attempt.error, _CONNECT_ERRORS) for attempt in attempts)


def _anonymous(request: requests.PreparedRequest) -> requests.PreparedRequest:
    """Remove all headers, because any session header may contain a secret."""
    request.headers.clear()
    return request


def _keep(request: requests.PreparedRequest) -> requests.PreparedRequest:
    """A no-op auth hook that stops requests from overriding our credentials with ~/.netrc."""
    return request
