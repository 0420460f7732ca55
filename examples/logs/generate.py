"""Generate sample log lines for the demo."""

from __future__ import annotations

import asyncio
import random
from datetime import UTC, datetime

_HOSTS = ["web-1", "web-2", "db-1", "mail", "fisher"]
_USERS = ["ann", "bob", "cy", "dora", "emil"]
_LINES = [  # weight, severity, application, message template
    (40, 6, "nginx", '{ip} "GET /products/{n} HTTP/1.1" 200 {m}'),
    (8, 6, "nginx", '{ip} "POST /login HTTP/1.1" 302 0'),
    (3, 4, "nginx", '{ip} "GET /products/{n} HTTP/1.1" 404 162'),
    (
        1,
        3,
        "nginx",
        "upstream timed out (110: Connection timed out) while connecting to upstream, client: {ip}",
    ),
    (10, 6, "sshd", "Accepted publickey for {user} from {ip} port {m} ssh2"),
    (5, 5, "sshd", "Failed password for {user} from {ip} port {m} ssh2"),
    (12, 7, "postgres", "duration: {n}.{m} ms  statement: SELECT * FROM orders WHERE id = {m}"),
    (2, 4, "postgres", "checkpoints are occurring too frequently ({n} seconds apart)"),
    (10, 6, "postfix/smtpd", "connect from unknown[{ip}]"),
    (4, 6, "cron", "({user}) CMD (/usr/local/bin/backup --quick)"),
    (
        1,
        2,
        "kernel",
        "EXT4-fs error (device sda1): ext4_find_entry: inode #{m}: reading directory lblock 0",
    ),
]


def line() -> bytes:
    """Return a random RFC 5424 message with a length prefix."""
    _, severity, app, text = random.choices(_LINES, [line[0] for line in _LINES])[0]
    ip = f"203.0.113.{random.randrange(256)}"
    numbers = {"n": random.randrange(100), "m": random.randrange(1_000, 60_000)}
    message = text.format(ip=ip, user=random.choice(_USERS), **numbers)
    time = datetime.now(UTC).isoformat()
    header = (
        f"<{8 + severity}>1 {time} {random.choice(_HOSTS)} {app} {random.randrange(300, 9_000)}"
    )
    octets = f'{header} - [demo@32473 made="yes"] {message}'.encode()
    return b"%d %b" % (len(octets), octets)


async def generate(host: str, port: int, lines_a_second: float, counters: dict[str, int]) -> None:
    """Send sample lines to the collector until it receives a line from another sender."""
    _, writer = await asyncio.open_connection(host, port)
    try:
        sent = 0
        while counters["received"] <= sent:
            sent += 1
            writer.write(line())
            await writer.drain()
            await asyncio.sleep(random.expovariate(lines_a_second))
    finally:
        writer.close()
