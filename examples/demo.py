"""Make bank transfers from several threads, kill the server halfway, and check the totals.

With rqlited on the PATH, the demo starts three nodes and kills the leader. Without it, the
demo kills and restarts the embedded server. With a URL, it uses that server and kills nothing.
"""

import argparse
import logging
import queue
import random
import signal
import socket
import subprocess
import sys
import tempfile
import threading
import time
import unicodedata
import warnings
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, contextmanager
from typing import NamedTuple

import pyrqlite
from pyrqlite.local_cluster import LocalCluster, find_rqlited

THREADS = 4
TRANSFERS = 200
ACCOUNTS = 10
OPENING_BALANCE = 1_000

SCHEMA = """
    CREATE TABLE pyrqlite_demo_unicode (code INTEGER PRIMARY KEY, name TEXT, utf8 BLOB);
    CREATE TABLE pyrqlite_demo_account (id INTEGER PRIMARY KEY, balance INTEGER NOT NULL);
    -- No unique key: a transfer that was applied twice must show up as two rows.
    CREATE TABLE pyrqlite_demo_ledger (transfer INTEGER NOT NULL);
"""
DROP_SCHEMA = """
    DROP TABLE IF EXISTS pyrqlite_demo_unicode;
    DROP TABLE IF EXISTS pyrqlite_demo_account;
    DROP TABLE IF EXISTS pyrqlite_demo_ledger;
"""


class Transfer(NamedTuple):
    number: int
    payer: int
    payee: int
    amount: int


class Server(NamedTuple):
    url: str
    kill: Callable[[], None] | None


def main(url: str | None = None) -> None:
    transfers = [random_transfer(number) for number in range(TRANSFERS)]
    if url:
        setup = existing_server(url)
    elif find_rqlited():
        setup = three_nodes()
    else:
        setup = embedded_server()

    with setup as server, closing(pyrqlite.connect(server.url, autocommit=True)) as connection:
        connection.executescript(SCHEMA)
        connection.executemany(
            "INSERT INTO pyrqlite_demo_account VALUES (?, ?)",
            [(account, OPENING_BALANCE) for account in range(ACCOUNTS)],
        )

        say("\n1. Load the Unicode character names")
        load_unicode(connection)

        say(f"\n2. Make {TRANSFERS} transfers between {ACCOUNTS} accounts from {THREADS} threads")
        run_transfers(server, transfers)

        say("\n3. Check the totals")
        check_totals(connection, transfers)


def make_transfer(connection: pyrqlite.Connection, transfer: Transfer) -> int:
    """Commit one transfer, and return how many times it was retried.

    There is no error handling here. `run_transaction` retries after a conflict, and the
    driver waits for the server and applies each commit exactly once.
    """
    attempts = 0

    def move_money(connection: pyrqlite.Connection) -> None:
        nonlocal attempts
        attempts += 1
        add_to_balance(connection, transfer.payer, -transfer.amount)
        add_to_balance(connection, transfer.payee, transfer.amount)
        connection.execute("INSERT INTO pyrqlite_demo_ledger VALUES (?)", (transfer.number,))

    pyrqlite.run_transaction(connection, move_money)
    return attempts - 1


def add_to_balance(connection: pyrqlite.Connection, account: int, amount: int) -> None:
    # Read, add in Python, write back: without isolation, concurrent updates would be lost.
    [(balance,)] = connection.execute(
        "SELECT balance FROM pyrqlite_demo_account WHERE id = ?", (account,)
    )
    connection.execute(
        "UPDATE pyrqlite_demo_account SET balance = ? WHERE id = ?", (balance + amount, account)
    )


def random_transfer(number: int) -> Transfer:
    payer, payee = random.sample(range(ACCOUNTS), 2)
    return Transfer(number, payer, payee, amount=random.randint(1, 20))


def load_unicode(connection: pyrqlite.Connection) -> None:
    """Load the named characters of Unicode's first plane, and read them back."""
    rows = [
        (code, name, chr(code).encode())
        for code in range(0x10000)
        if (name := unicodedata.name(chr(code), ""))
    ]
    started = time.monotonic()
    connection.executemany("INSERT INTO pyrqlite_demo_unicode VALUES (?, ?, ?)", rows)
    say(f"   {len(rows):,} rows written in {time.monotonic() - started:.1f} s")
    if connection.execute("SELECT * FROM pyrqlite_demo_unicode ORDER BY code").fetchall() != rows:
        sys.exit("FAILED: the rows read differ from the rows written.")
    say(f"   {len(rows):,} rows read back, all identical")


def run_transfers(server: Server, transfers: list[Transfer]) -> None:
    """Share the transfers among the threads, show progress, and kill the server halfway."""
    results: queue.Queue[int | Exception] = queue.Queue()

    def work(share: list[Transfer]) -> None:
        try:
            with closing(pyrqlite.connect(server.url)) as connection:
                for transfer in share:
                    results.put(make_transfer(connection, transfer))
        except Exception as error:
            results.put(error)  # the main thread raises it

    for index in range(THREADS):
        # Daemon threads, so that Ctrl-C need not wait for them.
        threading.Thread(target=work, args=(transfers[index::THREADS],), daemon=True).start()

    started = time.monotonic()
    retries = 0
    for committed in range(1, len(transfers) + 1):
        result = results.get()
        if isinstance(result, Exception):
            raise result
        retries += result
        if committed % 25 == 0:
            elapsed = time.monotonic() - started
            say(f"   {elapsed:4.1f} s  {committed:3} committed, {retries:3} conflicts retried")
        if committed == len(transfers) // 2 and server.kill:
            server.kill()


def check_totals(connection: pyrqlite.Connection, transfers: list[Transfer]) -> None:
    """Compare the database with the result of applying each transfer once, in Python."""
    expected = dict.fromkeys(range(ACCOUNTS), OPENING_BALANCE)
    for transfer in transfers:
        expected[transfer.payer] -= transfer.amount
        expected[transfer.payee] += transfer.amount

    balances = dict(connection.execute("SELECT id, balance FROM pyrqlite_demo_account"))
    ledger = Counter(row[0] for row in connection.execute("SELECT * FROM pyrqlite_demo_ledger"))
    totals = [
        ("transfers recorded", ledger.total(), len(transfers)),
        ("transfers lost", sum(transfer.number not in ledger for transfer in transfers), 0),
        ("transfers applied twice", sum(count > 1 for count in ledger.values()), 0),
        ("money in all accounts", sum(balances.values()), ACCOUNTS * OPENING_BALANCE),
        ("correct balances", len(balances.items() & expected.items()), ACCOUNTS),
    ]
    for label, actual, wanted in totals:
        say(f"   {label:24}{actual:7,}  (expected {wanted:,})")
    if any(actual != wanted for _, actual, wanted in totals):
        sys.exit("FAILED: the totals are wrong.")
    say("\nNothing was lost or applied twice.")


# The rest starts and kills servers. An application needs none of it.


@contextmanager
def existing_server(url: str) -> Iterator[Server]:
    say("Using your server. Nothing is killed, and the demo drops its tables at the end.")
    with closing(pyrqlite.connect(url, autocommit=True)) as connection:
        connection.executescript(DROP_SCHEMA)
        try:
            yield Server(url, kill=None)
        finally:
            connection.executescript(DROP_SCHEMA)


@contextmanager
def three_nodes() -> Iterator[Server]:
    def kill_leader() -> None:
        while (leader := cluster.leader) is None:  # an election is under way
            time.sleep(0.05)
        leader.kill()
        say(f"   >>> Killed the leader, node {leader.number}. The other two elect a new leader.")

    say("Starting a cluster of three rqlite nodes ...")
    with LocalCluster(3) as cluster:
        yield Server(cluster.url, kill_leader)


@contextmanager
def embedded_server() -> Iterator[Server]:
    say("rqlited is not on the PATH, so the demo runs the embedded server as a child process.")
    say("With rqlited, it would start three nodes and kill the leader.")
    with socket.create_server(("127.0.0.1", 0)) as unused_port:
        address = f"127.0.0.1:{unused_port.getsockname()[1]}"

    with tempfile.TemporaryDirectory(prefix="rqlite-") as directory, ExitStack() as running:

        def kill_and_restart() -> None:
            running.close()
            say("   >>> Killed the embedded server. Restarting it on the same data.")
            running.enter_context(embedded_process(address, directory))

        running.enter_context(embedded_process(address, directory))
        yield Server(f"http://{address}", kill_and_restart)


# An interrupt is postponed while the server starts, because it would leave the process running.
starting = threading.Lock()
interrupted = threading.Event()


@contextmanager
def embedded_process(address: str, directory: str) -> Iterator[None]:
    """Start the embedded server, wait until it listens, and kill it when the block ends."""
    command = [sys.executable, "-m", "rqlite_embedded", "-http-addr", address, directory]
    with ExitStack() as stack:
        with starting:
            process = subprocess.Popen(command, stderr=subprocess.PIPE, text=True)
            stack.enter_context(process)
            stack.callback(process.kill)
        if interrupted.is_set():
            raise KeyboardInterrupt
        assert process.stderr is not None
        output = ""
        while f"http://{address}" not in output:
            if not (line := process.stderr.readline()):
                sys.exit(f"The embedded server did not start:\n{output}")
            output += line
        yield


def say(message: str) -> None:
    print(message, flush=True)


def interrupt(number: int, frame: object) -> None:
    signal.signal(number, signal.SIG_IGN)  # a second Ctrl-C must not abort the cleanup
    interrupted.set()
    if not starting.locked():
        raise KeyboardInterrupt


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("url", nargs="?", help="a running server, such as http://localhost:4001")
    logging.basicConfig(format="   >>> %(name)s logged: %(message)s", stream=sys.stdout)
    for name in ("SIGINT", "SIGTERM", "SIGHUP"):
        if hasattr(signal, name):  # Windows has no SIGHUP
            signal.signal(getattr(signal, name), interrupt)
    try:
        main(parser.parse_args().url)
    except KeyboardInterrupt:
        # The threads may be in the middle of a transfer, which is meant to be discarded.
        warnings.simplefilter("ignore", pyrqlite.UncommittedWarning)
        say("\nInterrupted.")
    except pyrqlite.Error as error:
        sys.exit(f"{type(error).__name__}: {error}")
