"""Collect syslog messages in rqlite, and search them from a browser or a terminal."""

import argparse
import asyncio
import contextlib
import gc
import logging
import os
import signal
import socket
import ssl
import sys
import time
from collections.abc import Iterator
from datetime import datetime
from pathlib import Path
from typing import Any

import uvicorn

import pyrqlite

from .generate import add_history, generate
from .query import HELP, QueryError, parse
from .receive import Receiver
from .spool import Spool
from .store import Store
from .web import is_loopback, make_app

log = logging.getLogger("logs")

_COLOURS = {"emerg": 41, "alert": 41, "crit": 41, "err": 31, "warning": 33, "debug": 90}
_HOUR = 3_600.0


def address(text: str) -> tuple[str, int]:
    """Parse `HOST:PORT`. An empty host means 127.0.0.1."""
    host, _, port = text.rpartition(":")
    return host.strip("[]") or "127.0.0.1", int(port)


def positive(text: str) -> int:
    """Parse a positive integer."""
    if int(text) < 1:
        raise ValueError(text)
    return int(text)


def arguments() -> argparse.ArgumentParser:
    """Build the command-line parser."""
    parser = argparse.ArgumentParser(prog="logs", description=__doc__)
    commands = parser.add_subparsers(dest="command", required=True)
    for name, help in (("run", "run the collector"), ("search", "search the logs")):
        command = commands.add_parser(
            name,
            help=help,
            add_help=False,
            epilog=HELP,
            formatter_class=argparse.RawDescriptionHelpFormatter,
        )
        # There is no -h option, because it would capture query terms such as -host:web.
        command.add_argument("--help", action="help", help="show this help and exit")
        command.add_argument(
            "--url",
            default="file:logs.db",
            help="database URL, such as http://a:4001,b:4001,c:4001 (default %(default)s)",
        )
    run = commands.choices["run"]
    run.add_argument(
        "--syslog",
        type=address,
        default="127.0.0.1:5514",
        help="UDP and TCP address (default %(default)s)",
    )
    run.add_argument("--tls", type=address, help="TLS address, usually HOST:6514")
    run.add_argument("--certificate", help="PEM file with the certificate and its key, for --tls")
    run.add_argument(
        "--page", type=address, default="127.0.0.1:8514", help="web address (default %(default)s)"
    )
    run.add_argument(
        "--spool", type=Path, default=Path("logs-spool"), help="directory for unsent lines"
    )
    run.add_argument(
        "--spool-mb",
        type=positive,
        default=1024,
        help="spool size limit in MiB (default %(default)s)",
    )
    run.add_argument(
        "--keep", type=positive, default=7, help="retention in days (default %(default)s)"
    )
    run.add_argument(
        "--generate", type=float, default=0, help="sample lines per second, until real logs arrive"
    )
    run.add_argument("--kafka", metavar="HOST:PORT", help="also send stored lines to this broker")
    run.add_argument(
        "--kafka-config",
        type=Path,
        metavar="FILE",
        help="file of name=value producer settings, such as those for TLS and SASL",
    )
    run.add_argument("--topic", default="logs", help="Kafka topic (default %(default)s)")
    search = commands.choices["search"]
    search.usage = "%(prog)s [options] [QUERY ...]"
    search.add_argument("--limit", type=positive, default=50)
    search.add_argument("--follow", action="store_true", help="keep printing new lines")
    return parser


async def run(options: argparse.Namespace) -> None:
    """Run the collector and the web interface until SIGINT or SIGTERM."""
    login = os.environ.get("LOGS_LOGIN")
    if not login and not is_loopback(options.page[0]):
        raise SystemExit("--page is not a loopback address: set LOGS_LOGIN=user:password")
    stopping = asyncio.Event()
    for number in (signal.SIGINT, signal.SIGTERM):
        asyncio.get_running_loop().add_signal_handler(number, stopping.set)
    async with Store(options.url) as store, contextlib.AsyncExitStack() as listeners:
        kafka = None
        if options.kafka:
            from .kafka import Kafka, read_settings  # an optional dependency

            try:
                settings = read_settings(options.kafka_config) if options.kafka_config else {}
                kafka = Kafka(options.kafka, options.topic, settings)
            except ValueError as error:
                raise SystemExit(f"invalid Kafka settings: {error}") from None
        spool = Spool(options.spool, store, options.spool_mb << 20, kafka)
        if options.generate and not await store.search(parse("since:1h", time.time()), limit=1):
            add_history(spool)
        # Bind the ports first, so that a second collector fails before it processes the spool.
        receiver = await listeners.enter_async_context(Receiver(spool))
        port = await receiver.listen_tcp(*options.syslog)
        udp_port = await receiver.listen_udp(*options.syslog)
        if options.tls:
            host, tls_port = options.tls
            await receiver.listen_tcp(host, tls_port, tls_context(options.certificate))
        host = options.page[0]
        family, name = (socket.AF_INET6, f"[{host}]") if ":" in host else (socket.AF_INET, host)
        page_socket = socket.create_server(options.page, family=family)
        app = make_app(store, spool, login or None)
        page = Page(uvicorn.Config(app, log_level="warning", timeout_graceful_shutdown=3))
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(spool.run())
            tasks.create_task(page.serve([page_socket]))
            background_tasks = [tasks.create_task(maintain(store, options.keep))]
            if options.generate:
                lines = generate(options.syslog[0], port, options.generate, spool.counters)
                background_tasks.append(tasks.create_task(lines))
            url = f"http://{name}:{page_socket.getsockname()[1]}"
            print(f"syslog on UDP {udp_port}, TCP {port}, page on {url}", flush=True)
            await stopping.wait()
            for task in background_tasks:
                task.cancel()
            await listeners.aclose()
            spool.stop()
            page.should_exit = True


def tls_context(certificate: str) -> ssl.SSLContext:
    """Build a server TLS context from a PEM file containing the certificate and private key."""
    tls = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    # Disable session tickets. If a sender closes its socket with a ticket unread, its kernel resets
    # the connection and discards data in flight.
    tls.num_tickets = 0
    try:
        tls.load_cert_chain(certificate)
    except OSError as error:
        raise OSError(f"cannot load a certificate and key from {certificate}: {error}") from None
    return tls


class Page(uvicorn.Server):
    """A uvicorn server that leaves signal handling to the collector."""

    @contextlib.contextmanager
    def capture_signals(self) -> Iterator[None]:
        yield


async def maintain(store: Store, keep: int) -> None:
    """Every hour, create today's tables and drop expired tables."""
    while True:
        try:
            await store.maintain(keep)
            await asyncio.sleep(_HOUR)
        except pyrqlite.OperationalError as error:
            log.warning("cannot create or drop daily tables: %s", error)
            await asyncio.sleep(5)


async def search(options: argparse.Namespace) -> None:
    """Print the matching lines, oldest first."""
    text = " ".join(options.query)
    async with Store(options.url) as store:
        query = parse(text, time.time())
        lines = older = await store.search(query, options.limit)
        while older and len(lines) < options.limit:
            older = await store.search(query, options.limit - len(lines), int(lines[-1]["id"]))
            lines += older
        lines.reverse()
        last = 1
        while True:
            for line in lines:
                print(as_text(line, sys.stdout.isatty()), flush=True)
                last = int(line["id"])
            if not options.follow:
                return
            await asyncio.sleep(0 if lines else 0.5)
            try:
                lines = await store.search(parse(text, time.time()), 1_000, after=last)
            except pyrqlite.OperationalError as error:
                log.warning("database request failed: %s", error)
                lines = []


def as_text(line: dict[str, Any], colours: bool) -> str:
    """Format a log line for a terminal, escaping control characters."""
    time = datetime.fromisoformat(line["arrival"]).astimezone()
    program = f"{line['app']}[{line['pid']}]" if line["pid"] else line["app"]
    text = f"{time:%b %d %H:%M:%S} {line['host']} {program or '-'}: {line['message']}"
    text = "".join(c if c.isprintable() or c in "\n\t" else ascii(c)[1:-1] for c in text)
    colour = _COLOURS.get(line["severity"])
    return f"\033[{colour}m{text}\033[0m" if colours and colour else text


def main() -> None:
    """Run the command line."""
    logging.basicConfig(format="%(levelname)s %(message)s")
    parser = arguments()
    options, words = parser.parse_known_args()  # query terms may begin with a minus sign
    options.query = [word for word in words if word != "--"]
    for word in options.query:
        if options.command == "run" or word.startswith("--"):
            parser.error(f"unrecognized argument: {word}")
    if options.command == "run" and options.tls and not options.certificate:
        parser.error("--tls needs --certificate")
    if options.command == "run" and options.kafka_config and not options.kafka:
        parser.error("--kafka-config needs --kafka")
    try:
        asyncio.run(run(options) if options.command == "run" else search(options))
    except QueryError as error:
        raise SystemExit(
            f"{' '.join(options.query)}\n{' ' * error.start}{'^' * (error.end - error.start)} {error}"
        ) from None
    except pyrqlite.Error as error:
        raise SystemExit(f"database request failed: {error}") from None
    except KeyboardInterrupt:
        pass
    except BrokenPipeError:  # e.g. `| head`; keep the flush at exit from failing too
        os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())
    except OSError as error:
        raise SystemExit(f"cannot start: {error}") from None


if __name__ == "__main__":
    gc.set_threshold(50_000)  # the default triggers many collections per batch
    main()
