"""Fuzz the embedded server with malformed HTTP, unusual JSON and random SQL, beside a normal client."""

import json
import random
import socket
import time
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple
from urllib.parse import urlsplit

from tests.support.guard_inputs import SLOW_QUERY
from tests.support.plain_http import PlainClient
from tests.support.servers import embedded_process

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


class Report(NamedTuple):
    hostile_requests: int
    normal_reads: int
    memory: int  # the server's peak, in bytes


def fuzz(folder: Path, seconds: float, seed: int, connections: int, max_result: int) -> Report:
    """Fuzz a server, and raise if any read of the normal client fails.

    `max_result` is the server's limit on the results of one request, in bytes.
    """
    with (
        embedded_process(folder, "-extensions", program=("-c", _SERVER.format(max_result))) as (
            server,
            url,
        ),
        PlainClient(url) as client,
        ThreadPoolExecutor(connections) as pool,
    ):
        end = time.monotonic() + seconds
        attackers = [Attacker(urlsplit(url).port, f"{seed} {n}") for n in range(connections)]
        attacks = [pool.submit(attacker.run, end) for attacker in attackers]
        reads = 0
        while wait(attacks, timeout=0.001).not_done:
            reply = client.send("POST", "/db/query", b'["SELECT count(*) FROM sqlite_schema"]')
            assert "values" in reply.json["results"][0], reply
            reads += 1

        assert server.poll() is None
        status = Path(f"/proc/{server.pid}/status").read_text()
    memory = int(status.partition("VmHWM:")[2].split()[0]) * 1024
    return Report(sum(attack.result() for attack in attacks), reads, memory)
