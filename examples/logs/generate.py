"""Generate sample log lines for the demo."""

import asyncio
import math
import random
import time
from datetime import UTC, datetime

from .spool import Spool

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


def _random_message(sent: float) -> bytes:
    _, severity, app, text = random.choices(_LINES, [line[0] for line in _LINES])[0]
    ip = f"203.0.113.{random.randrange(256)}"
    numbers = {"n": random.randrange(100), "m": random.randrange(1_000, 60_000)}
    message = text.format(ip=ip, user=random.choice(_USERS), **numbers)
    stamp = datetime.fromtimestamp(sent, UTC).isoformat()
    header = (
        f"<{8 + severity}>1 {stamp} {random.choice(_HOSTS)} {app} {random.randrange(300, 9_000)}"
    )
    return f'{header} - [demo@32473 made="yes"] {message}'.encode()


def line() -> bytes:
    """Return a random RFC 5424 message with a length prefix."""
    octets = _random_message(time.time())
    return b"%d %b" % (len(octets), octets)


def add_history(spool: Spool) -> None:
    """Add sample lines for the last 55 minutes, at a rate of one to three lines per second."""
    now = time.time()
    arrival = now - 55 * 60
    while arrival < now:
        spool.add(_random_message(arrival), "127.0.0.1", arrival)
        arrival += random.expovariate(2 + math.sin(arrival / 300))


async def generate(host: str, port: int, lines_a_second: float, counters: dict[str, int]) -> None:
    """Send sample lines to the collector until it receives a line from another sender."""
    sent = counters["received"]  # the history
    _, writer = await asyncio.open_connection(host, port)
    try:
        while counters["received"] <= sent:
            sent += 1
            writer.write(line())
            await writer.drain()
            await asyncio.sleep(random.expovariate(lines_a_second))
    finally:
        writer.close()
