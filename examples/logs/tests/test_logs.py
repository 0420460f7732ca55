"""End-to-end tests from sender to web interface, including component failures."""

import asyncio
import json
import re
import shutil
import signal
import socket
import ssl
import struct
import subprocess
import sys
import time
import urllib.error
import urllib.request
from collections.abc import Coroutine, Iterator, Sequence
from contextlib import closing, contextmanager
from datetime import UTC, datetime
from pathlib import Path
from typing import Any
from unittest.mock import AsyncMock
from urllib.parse import urlencode

import pytest
import trustme

import pyrqlite
from logs import __main__ as command_line
from logs.query import parse
from logs.receive import Receiver
from logs.spool import Spool
from logs.store import Row, Store
from logs.web import make_app
from pyrqlite.local_cluster import LocalCluster

EXAMPLES = Path(__file__).parents[2]


@pytest.fixture(autouse=True)
def long_timeouts(monkeypatch: pytest.MonkeyPatch) -> None:
    """Give the spool enough time to store all its lines at shutdown, even on a busy machine."""
    monkeypatch.setattr("logs.spool.STOP_SECONDS", 120.0)


def logs(*arguments: str) -> list[str]:
    return [sys.executable, "-m", "logs", *arguments]


@contextmanager
def running(folder: Path, url: str = "", *options: str) -> Iterator[tuple[int, int, str]]:
    """Run the collector, yield its UDP port, TCP port and page URL, then send it SIGTERM."""
    url = url or f"file:{folder / 'logs.db'}"
    spool = str(folder / "spool")
    anywhere = ["--syslog", "127.0.0.1:0", "--page", "127.0.0.1:0"]
    command = logs("run", "--url", url, "--spool", spool, *anywhere, *options)
    with subprocess.Popen(command, cwd=EXAMPLES, stdout=subprocess.PIPE, text=True) as process:
        try:
            assert process.stdout is not None
            ports = re.search(r"UDP (\d+), TCP (\d+), page on (\S+)", process.stdout.readline())
            assert ports is not None
            yield int(ports[1]), int(ports[2]), ports[3]
        finally:
            process.send_signal(signal.SIGTERM)
            assert process.wait(20) == 0


def get(url: str, **parameters: object) -> Any:
    try:
        with urllib.request.urlopen(f"{url}?{urlencode(parameters)}", timeout=20) as response:
            return json.load(response)
    except urllib.error.HTTPError as error:
        with error:
            return json.load(error)


def wait_for(url: str, query: str, count: int) -> list[dict[str, Any]]:
    deadline = time.monotonic() + 20
    while len(lines := get(f"{url}/search", q=query)) < count:
        assert time.monotonic() < deadline, lines
        time.sleep(0.05)
    return lines  # type: ignore[no-any-return]


@pytest.mark.slow
def test_sample_data_has_history_and_live_lines(tmp_path: Path) -> None:
    with running(tmp_path, "", "--generate", "20") as (_, _, page):
        started = datetime.now(UTC).isoformat()
        assert "message" in wait_for(page, "until:30m", 100)[0]
        assert "message" in wait_for(page, f"since:{started}", 5)[0]


@pytest.mark.slow
def test_sent_lines_appear_in_search_and_histogram(tmp_path: Path) -> None:
    attack = "<script>document.title = 'broken'</script>"
    with running(tmp_path) as (_, port, page):
        with socket.create_connection(("127.0.0.1", port)) as sender:
            sender.sendall(
                f'<11>1 - web shop 7 - [a@1 b="c"] {attack} login\n<14>no syslog'.encode()
            )
        (broken, line) = wait_for(page, "", 2)
        assert (broken["message"], broken["parsed"]) == ("<14>no syslog", False)
        assert (line["host"], line["severity"], line["data"]) == ("web", "err", {"a@1": {"b": "c"}})
        assert get(f"{page}/search", q="login host:web severity<=err") == [line]
        assert get(f"{page}/search", q="-login") == [broken]
        assert get(f"{page}/search", after=line["id"]) == [broken]
        assert get(f"{page}/search", before=broken["id"]) == [line]
        for query in ("", "nothing", "log*"):
            bars = get(f"{page}/histogram", q=query)["bars"]
            expected = {"": [1, 0, 1], "nothing": [0, 0, 0], "log*": [1, 0, 0]}[query]
            assert [sum(part) for part in zip(*bars, strict=True)] == expected
        error = get(f"{page}/search", q="login severity:loud")
        assert (error["start"], error["end"]) == (6, 19)
        if chromium := shutil.which("chromium"):
            look = ["--headless", "--no-sandbox", f"--user-data-dir={tmp_path / 'chromium'}"]
            look += ["--virtual-time-budget=2000", "--dump-dom", f"{page}/?q=login"]
            seen = subprocess.run([chromium, *look], capture_output=True, text=True, check=True)
            assert "<title>Logs</title>" in seen.stdout
            assert "&lt;script&gt;" in seen.stdout
            assert "1 lines from" in seen.stdout
    with running(tmp_path) as (port, _, page):
        with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as datagrams:
            datagrams.sendto(b"<13>Dec 18 12:00:00 mail cron: third", ("127.0.0.1", port))
        wait_for(page, "", 3)
    command = logs("search", "--url", f"file:{tmp_path / 'logs.db'}", "host:web")
    printed = subprocess.run(command, cwd=EXAMPLES, capture_output=True, text=True, check=True)
    assert printed.stdout.endswith(f" web shop[7]: {attack} login\n")


class FlakyStore(Store):
    """A store that injects the next fault from `failures` for each batch."""

    failures: list[str]

    async def add(self, rows: Sequence[Row]) -> None:
        failure = self.failures.pop(0) if self.failures else ""
        if failure == "before":
            raise pyrqlite.OperationalError("no leader")
        if failure == "nonsense":
            raise pyrqlite.InternalError("the response is not JSON")
        await super().add(rows)
        if failure == "after":
            raise pyrqlite.OutcomeUnknownError("no response")


@pytest.fixture(autouse=True)
def no_backoff(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("logs.spool.BATCH_SECONDS", 0.01)


def run_with_store(main: Coroutine[Any, Any, None]) -> None:
    asyncio.run(asyncio.wait_for(main, 60))


async def messages(store: Store) -> list[str]:
    return [line["message"] for line in await store.search(parse("", 0), 1_000)][::-1]


@pytest.mark.parametrize("failure", ["before", "after", "nonsense"])
def test_store_failures_cause_no_lost_or_duplicate_lines(tmp_path: Path, failure: str) -> None:
    async def main() -> None:
        async with FlakyStore(f":memory:{tmp_path}") as store:
            store.failures = [failure, failure]
            spool = Spool(tmp_path, store)
            for number in range(7_000):
                spool.add(b"%d" % number, "a")
            spool.stop()
            await spool.run()
            assert (await messages(store)) == [str(number) for number in range(6_000, 7_000)]
            assert sum(map(sum, (await store.histogram(parse("", 0)))["bars"])) == 7_000
            assert list(tmp_path.iterdir()) == []

    run_with_store(main())


@pytest.mark.slow
def test_no_lines_are_lost_when_the_leader_dies(
    tmp_path: Path, rqlite_cluster: LocalCluster
) -> None:
    async def main() -> None:
        async with Store(rqlite_cluster.url) as store:
            spool = Spool(tmp_path, store)
            running = asyncio.create_task(spool.run())
            for number in range(30_000):
                spool.add(b"line %d" % number, "a")
                if number % 100 == 0:
                    await asyncio.sleep(0)
                if number in (10_000, 20_000):
                    async with asyncio.timeout(120):  # the previous election may still be running
                        leader = None
                        while leader is None:
                            leader = await asyncio.to_thread(lambda: rqlite_cluster.leader)
                    leader.kill()
                    await asyncio.to_thread(leader.start)
            spool.stop()
            await running
            while list(tmp_path.iterdir()):  # lines left in the spool are sent after a restart
                spool = Spool(tmp_path, store)
                spool.stop()
                await spool.run()

    run_with_store(main())
    for node in rqlite_cluster.nodes:
        with closing(pyrqlite.connect(node.url, level="strong", autocommit=True)) as connection:
            tables = connection.execute("SELECT name FROM sqlite_schema WHERE name GLOB 'line_*'")
            results = [
                message
                for (table,) in tables.fetchall()
                for (message,) in connection.execute(f"SELECT message FROM {table}")
            ]
            assert results == [f"line {number}" for number in range(30_000)]


def test_unstored_lines_are_sent_after_a_restart(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def main() -> None:
        async with FlakyStore(f":memory:{tmp_path}") as store:
            store.failures = ["before"] * 1_000
            first = Spool(tmp_path, store)
            first.add(b"one", "a")
            first.stop()
            with monkeypatch.context() as patch:
                patch.setattr("logs.spool.STOP_SECONDS", 0.05)
                await first.run()
            [file] = tmp_path.iterdir()
            assert file.stat().st_mode & 0o077 == 0
            store.failures = []
            second = Spool(tmp_path, store)
            second.add(b"two", "a")
            second.stop()
            await second.run()
            assert await messages(store) == ["one", "two"]

    run_with_store(main())


def test_two_collectors_with_the_same_keys(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    async def main() -> None:
        async with Store(f":memory:{tmp_path}") as store:
            with monkeypatch.context() as patch:
                patch.setattr("logs.spool.time.time_ns", lambda: 1_700_000_000_000_000_000)
                spools = [Spool(tmp_path / name, store) for name in ("one", "two")]
                for spool, name in zip(spools, (b"one", b"two"), strict=True):
                    spool.add(name, "a")
                    spool.add(b"second", "a")
            for spool in spools:
                spool.stop()
                await spool.run()
            assert await messages(store) == ["one", "second", "two", "second"]

    run_with_store(main())


@pytest.mark.slow
def test_old_days_are_dropped_while_lines_arrive(tmp_path: Path) -> None:
    async def main() -> None:
        async with Store(f":memory:{tmp_path}") as store:
            spool = Spool(tmp_path, store)
            for number in range(20_000):
                spool.add(b"%d" % number, "a")
            spool.stop()
            running = asyncio.create_task(spool.run())
            while not running.done():
                await store.maintain(keep=1)
            await running
            assert spool.counters["stored"] == 20_000

    run_with_store(main())


def test_daily_rollover_and_retention(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    async def main() -> None:
        async with Store(f":memory:{tmp_path}") as store:
            spool = Spool(tmp_path, store)
            today = int(time.time()) // 86_400 * 86_400
            with monkeypatch.context() as patch:
                for seconds in (-86_401, -1, 0):
                    now = (today + seconds) * 1_000_000_000
                    patch.setattr("logs.spool.time.time_ns", lambda now=now: now)
                    spool.add(b"line %d" % seconds, "a")
            spool.stop()
            await spool.run()
            assert len(await store.days()) == 3
            lines = await store.search(parse("line", 0), 2)
            assert [line["message"] for line in lines] == ["line 0", "line -1"]
            older = await store.search(parse("line", 0), 2, before=int(lines[1]["id"]))
            assert [line["message"] for line in older] == ["line -86401"]
            await store.maintain(keep=2)
            assert await messages(store) == ["line -1", "line 0"]
            assert sum(map(sum, (await store.histogram(parse("", 0)))["bars"])) == 2

    run_with_store(main())


def test_tls(tmp_path: Path) -> None:
    authority = trustme.CA()
    certificate = authority.issue_cert("127.0.0.1")
    server = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    certificate.configure_cert(server)
    client = ssl.create_default_context()
    authority.configure_trust(client)

    async def main() -> None:
        async with Store(f":memory:{tmp_path}") as store:
            spool = Spool(tmp_path, store)
            async with Receiver(spool) as receiver:
                port = await receiver.listen_tcp("127.0.0.1", 0, server)
                _, writer = await asyncio.open_connection("127.0.0.1", port, ssl=client)
                writer.write(b"secret\n")
                writer.close()
                await writer.wait_closed()
                while not spool.counters["received"]:
                    await asyncio.sleep(0.01)
            spool.stop()
            await spool.run()
            assert await messages(store) == ["secret"]

    run_with_store(main())


@pytest.mark.slow
def test_full_spool(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    """TCP senders wait for free space. UDP senders cannot wait, so dropped lines are counted."""
    line = b"x" * 99 + b"\n"

    async def main() -> None:
        async with Store(f":memory:{tmp_path}") as store:
            spool = Spool(tmp_path, store, max_bytes=0)
            running = asyncio.create_task(spool.run())
            async with Receiver(spool) as receiver:
                udp = await receiver.listen_udp("127.0.0.1", 0)
                tcp = await receiver.listen_tcp("127.0.0.1", 0)
                _, writer = await asyncio.open_connection("127.0.0.1", tcp)
                writer.write(line * 60_000)
                while not spool.is_full:
                    await asyncio.sleep(0.01)
                with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as datagrams:
                    datagrams.sendto(line, ("127.0.0.1", udp))
                while not spool.counters["dropped"]:
                    await asyncio.sleep(0.01)
                assert spool.counters["received"] < 40_000
                assert "cannot write to the spool" in caplog.text
                spool._max_bytes = 1 << 30  # space has been freed
                await writer.drain()
                writer.close()
                while spool.counters["received"] < 60_000:
                    await asyncio.sleep(0.01)
            spool.stop()
            await running
            assert spool.counters["stored"] == 60_000
            assert list(tmp_path.iterdir()) == []

    run_with_store(main())


def test_login(tmp_path: Path) -> None:
    store = Store(f":memory:{tmp_path}")

    async def get(
        authorization: str | None, login: str | None = "ann:tea", host: str = "logs"
    ) -> int:
        headers = [] if authorization is None else [(b"authorization", authorization.encode())]
        scope = {
            "type": "http",
            "method": "GET",
            "path": "/help",
            "headers": [*headers, (b"host", host.encode())],
            "query_string": b"",
        }
        sent: list[Any] = []

        async def receive() -> dict[str, str]:
            return {"type": "http.request"}

        async def send(message: Any) -> None:
            sent.append(message)

        await make_app(store, Spool(tmp_path, store), login)(scope, receive, send)
        return int(sent[0]["status"])

    statuses = {None: 401, "Basic YW5uOnRlYQ==": 200, "Basic YW5uOnRlYQ": 401, "Basic \xe9": 401}
    for authorization, status in statuses.items():
        assert asyncio.run(get(authorization)) == status
    hosts = {
        "[::1]:80": 200,
        "[::1]": 200,
        "127.0.0.2:80": 200,
        "localhost": 200,
        "evil.example": 400,
        "": 400,
    }
    assert {host: asyncio.run(get(None, None, host)) for host in hosts} == hosts


def test_long_headers_fill_the_spool_too(tmp_path: Path) -> None:
    spool = Spool(tmp_path, Store(":memory:"))
    for _ in range(100):
        spool.add(b"<13>1 - %b - - - -" % (b"h" * 60_000), "a")
    assert spool.is_full


async def turns() -> None:
    """Let the event loop process pending socket events."""
    for _ in range(20):
        await asyncio.sleep(0)


def test_new_senders_wait_for_a_full_spool(tmp_path: Path) -> None:
    async def main() -> None:
        spool = Spool(tmp_path, Store(":memory:"))
        while not spool.is_full:
            spool.add(b"x" * 60_000, "a")
        before = spool.counters["received"]
        async with Receiver(spool) as receiver:
            port = await receiver.listen_tcp("127.0.0.1", 0)
            with socket.create_connection(("127.0.0.1", port)) as sender:
                sender.sendall(b"more\n")
            await turns()
            assert spool.counters["received"] == before
            spool._batches.clear()
        assert spool.counters["received"] == before + 1

    run_with_store(main())


@pytest.mark.parametrize("iterations", range(2, 6))
def test_connection_accepted_just_before_the_end_is_read(tmp_path: Path, iterations: int) -> None:
    async def main() -> None:
        async with Store(f":memory:{tmp_path}") as store:
            spool = Spool(tmp_path, store)
            async with Receiver(spool) as receiver:
                port = await receiver.listen_tcp("127.0.0.1", 0)
                with socket.create_connection(("127.0.0.1", port)) as sender:
                    sender.sendall(b"last\n")
                for _ in range(iterations):
                    await asyncio.sleep(0)
            assert spool.counters["received"] == 1

    run_with_store(main())


@pytest.mark.parametrize("text", ["", "line"])
def test_search_paginates_long_lines(tmp_path: Path, text: str) -> None:
    async def main() -> None:
        async with Store(f":memory:{tmp_path}") as store:
            spool = Spool(tmp_path, store)
            for number in range(12):
                spool.add(b"%2d line" % number + b"." * 60_000, "a")
            spool.stop()
            await spool.run()
            query = parse(text, 0)
            newest = await store.search(query)
            older = await store.search(query, before=int(newest[-1]["id"]))
            oldest = await store.search(query, after=1)
            pages = [
                [int(line["message"][:2]) for line in lines] for lines in (newest, older, oldest)
            ]
            assert pages == [list(range(11, 2, -1)), [2, 1, 0], list(range(9))]

    run_with_store(main())


@pytest.mark.parametrize("trouble", ["full spool", "reset"])
def test_a_stop_loses_nothing(tmp_path: Path, trouble: str) -> None:
    async def main() -> None:
        async with Store(f":memory:{tmp_path}") as store:
            spool = Spool(tmp_path, store, max_bytes=0 if trouble == "full spool" else 1_000)
            async with Receiver(spool) as receiver:
                port = await receiver.listen_tcp("127.0.0.1", 0)
                with socket.create_connection(("127.0.0.1", port)) as sender:
                    sender.sendall(b"one\nhalf")
                    while not spool.counters["received"]:
                        await turns()
                    if trouble == "reset":
                        sender.setsockopt(
                            socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0)
                        )
            spool.stop()
            await spool.run()
            assert await messages(store) == ["one", "half"]

    run_with_store(main())


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux tells what it drops")
def test_every_datagram_is_received_or_counted(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("logs.receive._UDP_BUFFER", 10_000)
    spool = Spool(tmp_path, Store(":memory:"))

    async def main() -> None:
        async with Receiver(spool) as receiver:
            port = await receiver.listen_udp("127.0.0.1", 0)
            with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as datagrams:
                for _ in range(200):
                    datagrams.sendto(b"line", ("127.0.0.1", port))

    run_with_store(main())
    assert 0 < spool.counters["received"] == 200 - spool.counters["dropped"] < 200


def test_a_corrupt_spool_file_is_set_aside(tmp_path: Path) -> None:
    async def main() -> None:
        (tmp_path / "1.new").write_text("[[1, ")
        async with Store(f":memory:{tmp_path}") as store:
            spool = Spool(tmp_path, store)
            spool.add(b"one", "a")
            spool.stop()
            await spool.run()
            assert (await messages(store), spool.bytes) == (["one"], 0)
            assert list(tmp_path.iterdir()) == [tmp_path / "1.refused"]

    run_with_store(main())


def test_negated_terms_are_not_parsed_as_options(monkeypatch: pytest.MonkeyPatch) -> None:
    search = AsyncMock()
    monkeypatch.setattr(command_line, "search", search)
    monkeypatch.setattr(
        "sys.argv", ["logs", "search", "-GET", "a", "--limit", "3", "-host:b", "-f", "-l"]
    )
    command_line.main()
    (options,) = search.call_args.args
    assert (options.query, options.limit) == (["-GET", "a", "-host:b", "-f", "-l"], 3)


def test_today_is_always_kept() -> None:
    with pytest.raises(SystemExit):
        command_line.arguments().parse_args(["run", "--keep", "0"])


def test_a_port_that_is_in_use(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    with socket.create_server(("127.0.0.1", 0)) as other:
        ports = ["--syslog", f":{other.getsockname()[1]}", "--page", ":0"]
        monkeypatch.setattr(
            "sys.argv", ["logs", "run", "--url", ":memory:", "--spool", str(tmp_path), *ports]
        )
        with pytest.raises(SystemExit, match=r"cannot start: .* in use"):
            command_line.main()


def test_histogram_reports_incomplete_counts(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("logs.store.MAX_COUNTED", 2)

    async def main() -> None:
        async with Store(f":memory:{tmp_path}") as store:
            spool = Spool(tmp_path, store)
            for text in (b"often", b"often", b"often once"):
                spool.add(text, "a")
            spool.stop()
            await spool.run()
            assert (await store.histogram(parse("once", 0)))["complete"]
            assert not (await store.histogram(parse("often", 0)))["complete"]

    run_with_store(main())


def test_tls_session_tickets_are_disabled(tmp_path: Path) -> None:
    path = str(tmp_path / "certificate.pem")
    trustme.CA().issue_cert("127.0.0.1").private_key_and_cert_chain_pem.write_to_path(path)
    assert command_line.tls_context(path).num_tickets == 0
