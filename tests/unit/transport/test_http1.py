"""The HTTP response parser matches http.client, however the input is split into chunks."""

import http.client
import itertools
import socket
from collections.abc import Sequence

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from pyrqlite._transport.http1 import InvalidResponse, ResponseParser
from pyrqlite._transport.sans_io import Response
from pyrqlite.node import EMBEDDED

Read = tuple[int, bytes, str | None] | type[Exception]
CHUNKED = b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n"


def parse_chunks(chunks: Sequence[bytes]) -> Response:
    """Parse a response from these chunks, followed by the end of the connection."""
    arriving = ResponseParser(EMBEDDED)
    for chunk in chunks:
        response = arriving.feed(chunk)
        if response is not None:
            return response
    return arriving.end()


def by_us(chunks: Sequence[bytes]) -> Read:
    try:
        response = parse_chunks(chunks)
    except InvalidResponse:
        return InvalidResponse
    return response.status, response.body, response.headers.get("x-a", "") or None


def cut(data: bytes, places: Sequence[int]) -> list[bytes]:
    ends = [0, *sorted(place % (len(data) + 1) for place in places), len(data)]
    return [data[start:end] for start, end in itertools.pairwise(ends) if start < end]


def by_library(data: bytes) -> Read:
    ours, theirs = socket.socketpair()
    with ours, theirs:
        theirs.sendall(data)
        theirs.shutdown(socket.SHUT_WR)
        response = http.client.HTTPResponse(ours)
        try:
            response.begin()
            return response.status, response.read(), response.headers.get("x-a")
        except (OSError, http.client.HTTPException) as error:
            return type(error)
        finally:
            response.close()


FIRST_LINES = st.sampled_from(
    [
        b"HTTP/1.1 200 OK",
        b"HTTP/1.1 503",
        b"http/1.1 200 OK",
        b"HTTP/1.0 200 OK",
        b"HTTP/1.1 204 No",
        b"HTTP/1.1 304 Not",
        b"HTTP/1.1 20011 OK",
    ]
)
HEADERS = st.sampled_from(
    [
        b"Content-Length: 5",
        b"content-length:5",
        b"CONTENT-LENGTH:\t5 ",
        b"Content-Length: 0",
        b"Content-Length: 12",
        b"Content-Length: +5",
        b"Content-Length: 5_0",
        b"Content-Length: -5",
        b"Content-Length: \xb2",
        b"Content-Length: " + b"1" * 5000,
        b"Content-Length:",
        b"Content-Length:\r\n 5",
        b"Content-Length: 5\r\n 0",
        b"Transfer-Encoding: chunked",
        b"Transfer-Encoding: identity",
        b"Transfer-Encoding: xchunked",
        b"Connection: close",
        b"X-A: one",
        b"x-a:two",
        b"X-B: a\r\n\tContent-Length: 3",
        b"X-Content-Length: 1",
    ]
)
BODIES = st.sampled_from(
    [
        b"",
        b"abc",
        b"abcde",
        b"abcdefghijkl",
        b"5\r\nabcde\r\n0\r\n\r\n",
        b"\r\n\r\n",
        b"abcde\r\n\r\n",
    ]
)
PLACES = st.lists(st.integers(0, 200), max_size=6)


@given(FIRST_LINES, st.lists(HEADERS, max_size=4), BODIES, PLACES)
@example(b"HTTP/1.1 200 OK", [b"Transfer-Encoding: chunked"], b"5\r\nabcde\r\n0\r\n\r\n", [])
@example(b"http/1.1 200 OK", [b"content-length:5"], b"abcde", [])
def test_parser_matches_http_client(
    first: bytes, headers: Sequence[bytes], body: bytes, places: Sequence[int]
) -> None:
    """Our parser may reject an ambiguous response that http.client accepts."""
    if first[9:12] in (b"204", b"304"):  # no body, but http.client would wait for chunks
        headers = [header for header in headers if not header.startswith(b"Transfer-Encoding")]
    data = b"\r\n".join([first, *headers, b"", body])
    ours = by_us(cut(data, places))
    assert ours in (by_library(data), InvalidResponse)


@given(st.lists(st.binary(max_size=40), max_size=5), PLACES)
def test_chunks(chunks: Sequence[bytes], places: Sequence[int]) -> None:
    chunks = [chunk for chunk in chunks if chunk]
    body = b"".join(b"%x;a=b\r\n%s\r\n" % (len(chunk), chunk) for chunk in chunks)
    data = CHUNKED + body + b"0\r\nTrailer: 1\r\n\r\n"
    response = parse_chunks(cut(data, places))
    assert (response.body, response.reusable) == (b"".join(chunks), True)
    for end in range(len(data)):
        with pytest.raises(InvalidResponse):
            parse_chunks([data[:end]])


def test_one_parser_reads_all_responses_of_a_connection() -> None:
    parser = ResponseParser(EMBEDDED)
    assert parser.feed(b"HTTP/1.1 503 No\r\nX-A: 1\r\nContent-Length: 1\r\n\r\na")
    for _ in range(3000):  # the header size limit applies to each response separately
        response = parser.feed(b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n")
        assert response is not None
        assert (response.status, response.body, response.headers.get("x-a", "")) == (200, b"", "")
    with pytest.raises(InvalidResponse):
        parser.end()


@pytest.mark.parametrize("rest", [b"x", b"HT", b"HTTP/1.1 204 No\r\n\r\n"])
def test_bytes_after_a_response_end_the_connection(rest: bytes) -> None:
    response = parse_chunks([CHUNKED + b"1\r\na\r\n0\r\n\r\n" + rest])
    assert (response.status, response.body, response.reusable) == (200, b"a", False)


def test_an_error_that_the_caller_handles_is_not_raised_again() -> None:
    try:
        raise LookupError
    except LookupError:
        with pytest.raises(InvalidResponse):
            parse_chunks([b"HTTP/1.1 101 Switching\r\n\r\n"])


@given(PLACES)
def test_chunk_boundaries_do_not_matter(places: Sequence[int]) -> None:
    interim = b"HTTP/1.1 100 Continue\r\n\r\nHTTP/1.1 103 Early\r\nLink: x\r\n\r\n"
    data = (
        interim + b"HTTP/1.1 503 No leader\r\nContent-Length: 5\r\nConnection: Close\r\n\r\nabcde"
    )
    response = parse_chunks(cut(data, places))
    assert (response.status, response.body, response.reusable) == (503, b"abcde", False)


@pytest.mark.parametrize(
    "data",
    [
        b"SSH-2.0",
        b"HTTP/2 200\r\n\r\n",
        b"HTTP/1.1 2x0 OK\r\n\r\n",
        b"HTTP/1.1 099 OK\r\nContent-Length: 0\r\n\r\n",
        b"HTTP/1.1 101 Switching\r\n\r\n",
        b"HTTP/1.1 200 OK\r\nContent-Length: five\r\n\r\n",
        b"HTTP/1.1 200 OK\r\nContent-Length: 5, 5\r\n\r\nabcde",
        b"HTTP/1.1 200 OK\r\nContent-Length: 5\r\nContent-Length: 2\r\n\r\nab",
        b"HTTP/1.1 200 OK\r\nContent-Length: \xb2\r\n\r\n",
        b"HTTP/1.1 200 OK\r\nContent-Length: " + b"1" * 5000 + b"\r\n\r\n",
        b"HTTP/1.1 200 OK\r\nTransfer-Encoding: gzip, chunked\r\n\r\n",
        CHUNKED[:-2] + b"Content-Length: 1\r\n\r\n",
        CHUNKED + b"five\r\n",
        CHUNKED + b"-1\r\n",
        CHUNKED + b"2\r\nabc\r\n",
        CHUNKED + b"1" * (1 << 17),
        CHUNKED + b"0\r\nX: " + b"x" * (1 << 17),
        b"HTTP/1.1 200 OK\r\nX: " + b"x" * (1 << 17),
    ],
)
def test_invalid_response_is_rejected_immediately(data: bytes) -> None:
    with pytest.raises(InvalidResponse):
        ResponseParser(EMBEDDED).feed(data)


def test_many_small_chunks_of_a_large_response() -> None:
    chunk = b"8000\r\n" + b"x" * 0x8000 + b"\r\n"
    data = CHUNKED + chunk * 100 + b"0\r\n\r\n"
    response = parse_chunks([data[start : start + 4096] for start in range(0, len(data), 4096)])
    assert len(response.body) == 0x8000 * 100


@pytest.mark.parametrize(
    ("head", "reusable"),
    [
        (b"HTTP/1.1 200 OK\r\nContent-Length: 1\r\n", True),
        (b"HTTP/1.1 200 OK\r\nContent-Length: 1\r\nConnection: close\r\n", False),
        (b"HTTP/1.0 200 OK\r\nContent-Length: 1\r\n", False),
        (b"HTTP/1.0 200 OK\r\nContent-Length: 1\r\nConnection: Keep-Alive\r\n", True),
        (b"HTTP/1.1 200 OK\r\n", False),
    ],
)
def test_connection_reusability(head: bytes, reusable: bool) -> None:
    assert parse_chunks([head + b"\r\nx"]).reusable is reusable


def test_a_repeated_head_is_parsed_once() -> None:
    parser, head = ResponseParser(EMBEDDED), b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\n"
    longer = head.replace(b": 2", b": %d" % (len(head) + 2))
    chunks = [head + b"ab", head + b"cd", head + b"e", b"f", longer, head + b"gh", head + b"ijk"]
    responses = list(filter(None, map(parser.feed, chunks)))
    assert [response.body for response in responses] == [b"ab", b"cd", b"ef", head + b"gh", b"ij"]
    assert responses[1].headers is responses[0].headers
    assert not responses[-1].reusable


def test_header_cache_distinguishes_similar_responses() -> None:
    parser, start = ResponseParser(EMBEDDED), b"HTTP/1.1 200 OK\r\nX-A: 1\r\nContent-Length: "

    def seen(data: bytes) -> tuple[object, bytes] | None:
        response = parser.feed(data)
        return None if response is None else (response.headers.get("x-a", ""), response.body)

    assert seen(start + b"1\r\n\r\na") == ("1", b"a")
    assert seen(start + b"2\r\n\r\nbc") == ("1", b"bc")
    assert seen(start + b"3\r\n\r\nde") is None
    assert seen(b"f") == ("1", b"def")
    assert seen(start + b"0") is None
    assert seen(b"\r\n\r\n") == ("1", b"")
    assert seen(start.replace(b"A: 1", b"A: 2") + b"1\r\n\r\ng") == ("2", b"g")
    with pytest.raises(InvalidResponse):
        parser.feed(b"1\r\n\r\nh")
