"""Syslog parsing, tested with the RFC examples and messages from common senders."""

from datetime import datetime

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from logs.syslog import MAX_MESSAGE, Framer, iso, parse, structured_data

FEW = settings(max_examples=50, deadline=None, suppress_health_check=list(HealthCheck))
ARRIVAL = datetime.fromisoformat("2026-01-02T03:04:05+00:00").timestamp()
DATA = '[exampleSDID@32473 iut="3" eventSource="Application" eventID="1011"][examplePriority@32473 class="high"]'


def local(text: str) -> int:
    return round(datetime.fromisoformat(text).timestamp() * 1_000_000)


@pytest.mark.parametrize(
    ("text", "severity", "time", "parts"),
    [
        (
            "<34>1 2003-10-11T22:14:15.003Z mymachine.example.com su - ID47 - \ufeff'su root' failed for lonvick",
            2,
            "2003-10-11T22:14:15.003000Z",
            (4, "mymachine.example.com", "su", "", "ID47", "", "'su root' failed for lonvick"),
        ),
        (
            "<165>1 2003-08-24T05:14:15.000003-07:00 192.0.2.1 myproc 8710 - - %% It's time to make the do-nuts.",
            5,
            "2003-08-24T12:14:15.000003Z",
            (20, "192.0.2.1", "myproc", "8710", "", "", "%% It's time to make the do-nuts."),
        ),
        (
            f"<165>1 2003-10-11T22:14:15.003Z mymachine.example.com evntslog - ID47 {DATA}",
            5,
            "2003-10-11T22:14:15.003000Z",
            (20, "mymachine.example.com", "evntslog", "", "ID47", DATA, ""),
        ),
    ],
)
def test_examples_of_rfc_5424(
    text: str, severity: int, time: str, parts: tuple[object, ...]
) -> None:
    message = parse(text.encode(), "10.0.0.1", ARRIVAL)
    assert (message.severity, message.is_parsed, message[3:]) == (severity, True, parts)
    assert message.sent is not None
    assert iso(message.sent) == time


@pytest.mark.parametrize(
    ("text", "sent", "parts"),
    [
        (
            "<34>Oct 11 22:14:15 mymachine su: 'su root' failed for lonvick on /dev/pts/8",
            "2025-10-11T22:14:15",  # in January, this means the previous October
            (4, "mymachine", "su", "", "", "", "'su root' failed for lonvick on /dev/pts/8"),
        ),
        (
            "<13>Feb  5 17:32:18 10.0.0.99 Use the BFG!",
            "2026-02-05T17:32:18",
            (1, "10.0.0.99", "", "", "", "", "Use the BFG!"),
        ),
        (
            "<30>Jan  2 03:04:05 systemd[1]: Started it.",  # the format that applications write to /dev/log
            "2026-01-02T03:04:05",
            (3, "10.0.0.1", "systemd", "1", "", "", "Started it."),
        ),
        (
            "<30>2026-01-02T03:04:05.5+00:00 web postfix/smtpd[12]: connect\n",  # rsyslog's forwarding format
            "2026-01-02T03:04:05.5+00:00",
            (3, "web", "postfix/smtpd", "12", "", "", "connect"),
        ),
    ],
)
def test_rfc_3164(text: str, sent: str, parts: tuple[object, ...]) -> None:
    message = parse(text.encode(), "10.0.0.1", ARRIVAL)
    assert (message.is_parsed, message.sent, message[3:]) == (True, local(sent), parts)


@pytest.mark.parametrize(
    ("octets", "severity", "text"),
    [
        (b"Use the BFG!", 5, "Use the BFG!"),
        (b"<0>1990 Oct 22 10:52:01 TZ-6 host", 0, "<0>1990 Oct 22 10:52:01 TZ-6 host"),
        (b"<999>1 - - - - - -", 5, "<999>1 - - - - - -"),
        (b"caf\xe9 \0.", 5, "caf\\xe9 \\0."),
    ],
)
def test_unknown_format_is_kept_unparsed(octets: bytes, severity: int, text: str) -> None:
    message = parse(octets, "10.0.0.1", ARRIVAL)
    assert (message.is_parsed, message.severity, message.host) == (False, severity, "10.0.0.1")
    assert message.message == text


def test_structured_data() -> None:
    data = r'[a@1 x="1" x="2" y="\"\\\]"][empty]'
    assert structured_data(data) == {"a@1": {"x": ["1", "2"], "y": '"\\]'}, "empty": {}}


@FEW
@given(st.binary())
def test_parser_accepts_any_input(octets: bytes) -> None:
    parse(octets, "10.0.0.1", ARRIVAL)
    parse(b"<13>1 " + octets, "10.0.0.1", ARRIVAL)


MESSAGES = st.lists(
    st.tuples(st.booleans(), st.binary(max_size=20).map(lambda text: b"<1>" + text))
)


@FEW
@given(MESSAGES, st.lists(st.integers(1, 9), min_size=1))
def test_framing_does_not_depend_on_packets(
    messages: list[tuple[bool, bytes]], sizes: list[int]
) -> None:
    stream = b""
    expected = []
    for is_counted, text in messages:
        text = text if is_counted else text.replace(b"\n", b"")
        expected.append(text)
        stream += b"%d %b" % (len(text), text) if is_counted else text + b"\n"
    framer = Framer()
    received = []
    while stream:
        for size in sizes:
            received += framer.feed(stream[:size])
            stream = stream[size:]
    assert received + framer.end() == expected


@pytest.mark.parametrize("head", [b"", b"%d " % (MAX_MESSAGE + 9)])
def test_long_messages_arrive_in_chunks(head: bytes) -> None:
    long = b"<13>" + b"a" * (MAX_MESSAGE + 5)
    framer = Framer()
    messages = framer.feed(head + long + (b"" if head else b"\n") + b"next\nhalf")
    assert messages == [long[:MAX_MESSAGE], long[MAX_MESSAGE:], b"next"]
    assert framer.end() == [b"half"]


@pytest.mark.parametrize("time", [b"9999-12-31T23:59:59-10:00", b"0001-01-01T00:00:00+10:00"])
def test_out_of_range_timestamp_is_dropped(time: bytes) -> None:
    message = parse(b"<13>1 %b web shop - - - hello" % time, "10.0.0.1", ARRIVAL)
    assert (message.sent, message.message) == (None, "hello")


def test_many_brackets_are_parsed_in_linear_time() -> None:
    """A regular expression that rescans from every bracket would take an hour on this input."""
    text = "a" + "[" * 1_000_000
    assert parse(f"<13>Oct 11 22:14:15 {text}".encode(), "10.0.0.1", ARRIVAL).message == text
