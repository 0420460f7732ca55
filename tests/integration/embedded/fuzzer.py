"""Fuzz the embedded server: `python -m tests.integration.embedded.fuzzer`.

Hostile clients send malformed HTTP, unusual JSON and random SQL. To measure their effect on
latency, a normal client alternates reads between the fuzzed server and an idle server.
"""

import argparse
import json
import random
import socket
import subprocess
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from dataclasses import dataclass, field
from pathlib import Path

from rqlite_embedded.server import _MAX_RESULT
from tests import ROOT
from tests.integration.embedded.processes import process
from tests.support.guard_inputs import SLOW_QUERY
from tests.support.plain_http import PlainClient

_SERVER = "from rqlite_embedded import cli, server; server._MAX_RESULT = {}; cli.main()"
_PATHS = (
    *("/db/execute", "/db/query", "/db/request", "/db/load", "/db/backup", "/status"),
    *("/nodes", "/readyz", "/leader", "/snapshot", "/debug/vars", "/console/", "/nope", "*"),
)
_PARAMS = (
    *("transaction", "timings", "pretty", "associative", "blob_array", "queue", "wait", "redirect"),
    *("level=strong", "db_timeout=10ms", "timeout=1ns", "fmt=sql", "vacuum", "compress", "noparse"),
    *("q=SELECT%201", "q=%ff", "q=", "a;b", "raft_index", "key=a.b"),
)
_HEADERS = (
    *("Expect: 100-continue", "Connection: close", "Transfer-Encoding: chunked", "A: \xe9\xff"),
    *("Content-Length: 5", "Content-Length: -1", "Content-Length: 99999999999", "Upgrade: h2c"),
    *("Origin: http://x.org", "Content-Type: text/plain", "Authorization: Basic !", " folded"),
    *("Content-Encoding: gzip", "A: " + " " * 10_000 + "x", "Host: y", "Connection: upgrade"),
)
_ROWS = (
    "WITH RECURSIVE c(x) AS (SELECT 1 UNION ALL SELECT x + 1 FROM c LIMIT 200000) SELECT {} FROM c"
)
_VALUES = (
    "1",
    "NULL",
    "'a'",
    "x'ff'",
    "a",
    "1e999",
    "-9223372036854775808",
    "random()",
    "?",
    "'\U0001f600'",
    "randomblob(1000000)",
    "zeroblob(10000000)",
    "hex(zeroblob(3000000))",
    "printf('%2000000d', 1)",
    "instr('abc', 'c')",
    "replace(hex(zeroblob(100000)), '0', 'xyz')",
    "json('[1')",
    *("'abc' REGEXP '^a.*c$'", "abs(-9223372036854775808)", "t.a"),
    "(SELECT count(*) FROM t, t, t)",
    "char(0, 1, 55296)",
    "CAST(x'ff00' AS TEXT)",
    "date('now')",
)
_STATEMENTS = (
    "SELECT {}, {}",
    "SELECT {} FROM t",
    "INSERT INTO t VALUES ({})",
    "DELETE FROM t WHERE a = {}",
    "INSERT INTO t SELECT {} FROM t LIMIT 100",
    "UPDATE t SET a = {} RETURNING *",
    "VALUES ({}), ({})",
    "CREATE TABLE t (a)",
    "CREATE TABLE u AS SELECT {}",
    "DROP TABLE t",
    "CREATE INDEX i ON t (a)",
    "CREATE TRIGGER r AFTER INSERT ON t BEGIN INSERT INTO t SELECT {} FROM t LIMIT 9; END",
    "CREATE VIRTUAL TABLE f USING fts5(a)",
    "CREATE TEMP TABLE t (a)",
    "ALTER TABLE t ADD b",
    "REINDEX",
    "BEGIN",
    "BEGIN EXCLUSIVE",
    "COMMIT",
    "ROLLBACK",
    "SAVEPOINT s",
    "RELEASE s",
    "VACUUM",
    "ANALYZE",
    "ATTACH '/tmp/x' AS x",
    "VACUUM INTO '/tmp/x'",
    "DETACH main",
    "EXPLAIN SELECT {}",
    ";;",
    "/*",
    *(_ROWS, SLOW_QUERY),
    *("PRAGMA cache_size=100", "PRAGMA user_version=1", "PRAGMA journal_mode=delete", "PRAGMA {}"),
)
_PARAMETERS = (None, True, 10**30, "x'00'", "é", [1, 255], [256], {"a": 1}, {"": []}, 1e308)


class Attacker:
    """One hostile client. The same seed gives the same requests."""

    def __init__(self, port: int, seed: str) -> None:
        self._port = port
        self._random = random.Random(seed)

    def run(self, end: float) -> int:
        """Send requests until the monotonic clock reaches `end`, and return their number."""
        sent = 0
        while time.monotonic() < end:
            with (
                suppress(OSError),
                socket.create_connection(("127.0.0.1", self._port), 1) as client,
            ):
                client.settimeout(self._random.choice((0.01, 0.1, 1.0)))
                for _ in range(self._random.randint(1, 5)):
                    client.sendall(self.request())
                    sent += 1
                    if self._random.random() < 0.8:
                        client.recv(1 << 16)
        return sent

    def request(self) -> bytes:
        """Return a request, often a broken one."""
        choose = self._random
        body = self.body()
        path = choose.choice(_PATHS[:3] if choose.random() < 0.7 else _PATHS)
        params = "&".join(choose.sample(_PARAMS, choose.choice((0, 0, 1, 2))))
        headers = ["Host: x", *choose.sample(_HEADERS, choose.choice((0, 0, 0, 1, 3)))]
        method = choose.choice(("POST", "POST", "GET", "PUT"))
        lines = [f"{method} {path}?{params} HTTP/1.1", *headers]
        head = "\r\n".join([*lines, f"Content-Length: {len(body)}", "", ""]).encode("latin-1")
        data = head + body
        return self._damaged(data) if choose.random() < 0.2 else data

    def body(self) -> bytes:
        """Return JSON, sometimes strange or broken."""
        choose = self._random
        kind = choose.random()
        if kind < 0.03:
            chunk = choose.choice(
                ("[", '{"a":', "[],", "1,", '"\\ud800",', "9" * 500 + ",", '["a",1],')
            )
            return ("[" + chunk * choose.choice((10, 1000, 100_000))).encode()
        statements = [self.statement() for _ in range(choose.choice((1, 1, 2, 5)))]
        data = json.dumps(statements).encode()
        return self._damaged(data) if kind < 0.1 else data

    def statement(self) -> object:
        """Return a random SQL statement, sometimes with parameters."""
        choose = self._random
        text = choose.choice(_STATEMENTS)
        while "{}" in text:
            text = text.replace("{}", choose.choice(_VALUES), 1)
        if choose.random() < 0.1:
            text = self._damaged(text.encode()).decode("latin-1")
        if choose.random() < 0.2:
            return [text, *choose.sample(_PARAMETERS, choose.randint(1, 3))]
        return text

    def _damaged(self, data: bytes) -> bytes:
        choose = self._random
        start, end = sorted(choose.choices(range(len(data) + 1), k=2))
        middle = choose.choice((b"", choose.randbytes(5), data[start:end] * 2))
        return data[:start] + middle + data[end:]


@dataclass
class Report:
    """Read latencies in seconds, peak server memory in bytes, and the hostile request count."""

    attacked: list[float] = field(default_factory=list)
    idle: list[float] = field(default_factory=list)
    memory: int = 0
    requests: int = 0

    def __str__(self) -> str:
        def waits(times: list[float]) -> str:
            ordered = sorted(times)
            rank = ordered[int(len(ordered) * 0.99)]
            return f"{len(times)} reads, 99 % within {rank * 1000:.1f} ms, longest {ordered[-1] * 1000:.0f} ms"

        return (
            f"attacked server: {waits(self.attacked)}\nidle server: {waits(self.idle)}\n"
            f"memory: {self.memory / 1e6:.0f} MB; hostile requests: {self.requests}"
        )


def fuzz(seconds: float, seed: int, connections: int, max_result: int = _MAX_RESULT) -> Report:
    """Fuzz a server and measure a normal client's latency. Raise if any of its reads fails.

    `max_result` is the server's limit on the results of one request, in bytes.
    """
    program = ("-c", _SERVER.format(max_result))
    report = Report()
    with ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        attacked = process(folder / "attacked", "-extensions", program=program)
        server, url = stack.enter_context(attacked)
        _, idle_url = stack.enter_context(process(folder / "idle"))
        clients = [stack.enter_context(PlainClient(address)) for address in (url, idle_url)]

        # In this process, the attackers would delay the normal client.
        port = int(url.rpartition(":")[2])
        code = f"from {__spec__.name} import attack; attack{port, seconds, seed, connections}"
        attack = subprocess.Popen([sys.executable, "-c", code], stdout=subprocess.PIPE, cwd=ROOT)
        stack.callback(attack.kill)
        while attack.poll() is None:
            for client, times in zip(clients, (report.attacked, report.idle), strict=True):
                start = time.perf_counter()
                reply = client.send("POST", "/db/query", b'["SELECT count(*) FROM sqlite_schema"]')
                times.append(time.perf_counter() - start)
                assert "values" in reply.json["results"][0], reply
            time.sleep(0.001)
        assert server.poll() is None
        report.requests = int(attack.communicate()[0])
        status = Path(f"/proc/{server.pid}/status").read_text()
        report.memory = int(status.partition("VmHWM:")[2].split()[0]) * 1024
    return report


def attack(port: int, seconds: float, seed: int, connections: int) -> None:
    """Run all attackers, and print how many requests they have sent."""
    attackers = [Attacker(port, f"{seed} {number}") for number in range(connections)]
    end = time.monotonic() + seconds
    with ThreadPoolExecutor(connections) as pool:
        print(sum(pool.map(lambda attacker: attacker.run(end), attackers)))


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seconds", type=float, default=600)
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--connections", type=int, default=16)
    print(fuzz(**vars(parser.parse_args())))
