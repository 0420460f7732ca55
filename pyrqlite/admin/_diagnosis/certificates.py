"""Report TLS certificates that expire soon."""

import base64
import re
import ssl
import time
from collections.abc import Iterator
from contextlib import closing
from datetime import UTC, datetime, timedelta
from pathlib import Path

from pyrqlite._transport.sans_io import NotSent, Request
from pyrqlite._transport.sockets import open_connection
from pyrqlite.admin._diagnosis.findings import Finding, abbreviate
from pyrqlite.admin._diagnosis.survey import Survey
from pyrqlite.node import Node

_NOTICE = timedelta(days=30)
_PEM = re.compile(rb"-----BEGIN CERTIFICATE-----([^-]+)-----END CERTIFICATE-----")
# The ssl module decodes neither a client's own certificate nor an unverified one. In DER, the
# validity is the first pair of times, each with a year of two or four digits (RFC 5280, 4.1.2.5).
_VALIDITY = re.compile(rb"(?:(?:\x17\x0d|\x18\x0f)(\d{12}|\d{14})Z){2}")


def find_expiring_certificates(survey: Survey) -> Iterator[Finding]:
    """Yield advice if a node's certificate, `ca_cert` or `client_cert` expires within 30 days."""
    options = survey.connection.options
    if not options.is_secure:
        return

    expiries: dict[str, datetime | None] = {}
    if options.session is None:  # a session may have its own proxy and TLS settings
        # An address in the URL may be a load balancer, with another certificate.
        addresses = [*options.nodes(), *(node.address for node in survey.examined)]
        for address in dict.fromkeys(addresses):
            if address not in survey.silent:
                expiries[str(address)] = _expiry_at(survey, address)

    if options.client_cert:
        path = Path(options.client_cert)
        expiries[str(path)] = min(_expiries_in(path), default=None)
    if options.ca_cert and not options.insecure:
        # After a renewal, this file may hold both the old and the new certificate.
        path = Path(options.ca_cert)
        expiries[str(path)] = max(_expiries_in(path), default=None)

    limit = datetime.now(UTC) + _NOTICE
    soon = sorted((expiry, name) for name, expiry in expiries.items() if expiry and expiry <= limit)
    if soon:
        details = abbreviate(f"{name} ({expiry:%Y-%m-%d})" for expiry, name in soon)
        yield Finding(
            "certificate",
            f"These certificates expire within {_NOTICE.days} days: {details}. New connections "
            "will then fail.",
            'See "Renew the certificate" in the documentation.',
            is_error=False,
        )


def _expiry_at(survey: Survey, address: Node) -> datetime | None:
    """Return the expiry of a node's certificate, from a handshake without a request."""
    options = survey.connection._session.cluster.transport_options
    request = Request("GET", "/", until=time.monotonic() + survey.wait)
    try:
        connection = open_connection(options, address, request)
    except NotSent:
        return None  # the node has stopped since the survey

    with closing(connection):
        if not isinstance(connection.sock, ssl.SSLSocket):
            return None
        return _expiry_of(connection.sock.getpeercert(binary_form=True) or b"")


def _expiries_in(path: Path) -> Iterator[datetime]:
    if not path.is_file():  # requests also accepts a directory of CA certificates
        return

    for text in _PEM.findall(path.read_bytes()):
        if expiry := _expiry_of(base64.b64decode(text)):
            yield expiry


def _expiry_of(certificate: bytes) -> datetime | None:
    validity = _VALIDITY.search(certificate)
    if validity is None:
        return None

    digits = validity[1].decode()  # a repeated group keeps its last match
    year = "%y" if len(digits) == 12 else "%Y"
    return datetime.strptime(digits, f"{year}%m%d%H%M%S").replace(tzinfo=UTC)
