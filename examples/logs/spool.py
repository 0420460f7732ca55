"""A disk queue that keeps each batch of log lines in a file until it has been stored."""

from __future__ import annotations

import asyncio
import contextlib
import logging
import os
import sys
import time
from collections.abc import Awaitable, Callable
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

import orjson

import pyrqlite

from .store import Row, Store, size_of
from .syslog import SEVERITIES, parse

if TYPE_CHECKING:
    from .kafka import Kafka

log = logging.getLogger("logs")

BATCH_SECONDS = 1.0
BATCH_LINES = 5_000
BATCH_SIZE = 1 << 20  # in characters; as JSON, each can need 24 bytes of memory
STOP_SECONDS = 5.0
_DAY = 86_400_000_000
_LEVELS = [f"all {severity}" for severity in SEVERITIES]
_NEW, _STORED = ".new", ".stored"  # file name suffixes


class Spool:
    """Batches log lines into files in `folder` and sends the files to the store, oldest first.

    If `kafka` is given, each stored batch is then forwarded to Kafka. `max_bytes` is a soft limit
    on the total size of the files.
    """

    def __init__(
        self, folder: Path, store: Store, max_bytes: int = 1 << 30, kafka: Kafka | None = None
    ) -> None:
        self._folder = folder
        self._store = store
        self._max_bytes = max_bytes
        self._kafka = kafka
        self._batches: list[list[Row]] = []  # complete batches not yet written to disk
        self._rows: list[Row] = []  # the current batch
        self._size = 0  # characters in the current batch
        self._last_time = self._midnight = 0  # in microseconds since 1970
        self._batch_is_full = asyncio.Event()
        self._is_stopping = False
        self._new_files: asyncio.Queue[Path] = asyncio.Queue()
        self._stored_files: asyncio.Queue[Path] = asyncio.Queue()  # waiting for Kafka
        self.bytes = 0  # total size of the spool files
        self.counters = {"received": 0, "unparsed": 0, "dropped": 0, "stored": 0}
        folder.mkdir(mode=0o700, parents=True, exist_ok=True)  # logs may hold secrets
        for suffix, files in ((_NEW, self._new_files), (_STORED, self._stored_files)):
            for path in sorted(folder.glob(f"*{suffix}")):
                self.bytes += path.stat().st_size
                files.put_nowait(path)

    def add(self, octets: bytes, sender: str, arrival: float | None = None) -> None:
        """Parse a syslog message from the address `sender` and add it to the current batch.

        `arrival` is in seconds since 1970, and defaults to the current time.
        """
        now = time.time_ns() // 1_000 if arrival is None else int(arrival * 1_000_000)
        message = parse(octets, sender, now / 1_000_000)
        now = self._last_time = now if now > self._last_time else self._last_time + 1
        if now >= self._midnight:  # a batch never spans two days
            self._end_batch()
            self._midnight = (now // _DAY + 1) * _DAY
        level = _LEVELS[message.severity]
        if not message.is_parsed:
            level += " unparsed"
            self.counters["unparsed"] += 1
        row = (now * 8 + message.severity, level, *message[2:])
        self._rows.append(row)
        self._size += len(octets) if octets.isascii() else size_of(row)
        self.counters["received"] += 1
        if len(self._rows) >= BATCH_LINES or self._size >= BATCH_SIZE:
            self._end_batch()

    def _end_batch(self) -> None:
        if self._rows:
            self._batches.append(self._rows)
            self._rows = []
            self._size = 0
            self._batch_is_full.set()

    @property
    def is_full(self) -> bool:
        """Whether senders have to wait."""
        return len(self._batches) >= 4

    async def run(self) -> None:
        """Write and send files until `stop` is called. Unsent files are kept for the next run."""
        async with asyncio.TaskGroup() as tasks:
            senders = [tasks.create_task(self._send_files(self._new_files, self._store_file))]
            if self._kafka is not None:
                publish = self._send_files(self._stored_files, self._publish_file)
                senders.append(tasks.create_task(publish))
            await self._write_files()
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(STOP_SECONDS):
                    await self._new_files.join()
                    if self._kafka is not None:
                        await self._stored_files.join()
            for sender in senders:
                sender.cancel()

    def lift_limit(self) -> None:
        """Remove the size limit, so that all buffered lines can be saved during shutdown."""
        self._max_bytes = sys.maxsize

    def stop(self) -> None:
        """Make `run` finish once all buffered lines have been written to disk."""
        self._is_stopping = True
        self._end_batch()
        self._batch_is_full.set()

    async def _write_files(self) -> None:
        while self._batches or not self._is_stopping:
            try:
                await asyncio.wait_for(self._batch_is_full.wait(), BATCH_SECONDS)
            except TimeoutError:
                self._end_batch()
            self._batch_is_full.clear()
            while self._batches:
                batch = self._batches[0]
                path = self._folder / f"{batch[0][0]}{_NEW}"
                try:
                    if self.bytes >= self._max_bytes:
                        raise OSError(f"size limit reached ({self.bytes} bytes)")
                    await asyncio.to_thread(_write, path, batch)
                except OSError as error:  # the batch stays in memory, causing backpressure
                    log.error("cannot write to the spool %s: %s", self._folder, error)
                    if self._is_stopping:
                        log.error("%d lines are lost", sum(map(len, self._batches)))
                        return
                    await asyncio.sleep(BATCH_SECONDS)
                    continue
                self.bytes += path.stat().st_size
                self._new_files.put_nowait(path)
                del self._batches[0]

    async def _send_files(
        self, files: asyncio.Queue[Path], send: Callable[[Path], Awaitable[bool]]
    ) -> None:
        """Send each file, retrying transient errors. Set aside files that fail permanently."""
        while True:
            path = await files.get()
            try:
                while not await send(path):
                    await asyncio.sleep(BATCH_SECONDS)
            except (pyrqlite.Error, ValueError) as error:
                log.error("%s is corrupt or was rejected; renaming it to .refused: %s", path, error)
                self.bytes -= path.stat().st_size
                path.rename(path.with_suffix(".refused"))
            files.task_done()

    async def _store_file(self, path: Path) -> bool:
        """Store a file. Return False if it must be retried."""
        rows = orjson.loads(path.read_bytes())
        try:
            await self._store.add(rows)
        except (pyrqlite.OperationalError, pyrqlite.InternalError) as error:
            log.warning("cannot store lines, will retry: %s", error)
            return False
        except pyrqlite.IntegrityError:
            # Another collector has used one of these keys. Retry with keys based on the current
            # time.
            log.warning("%s: key collision, assigning new keys to %d lines", path, len(rows))
            now = time.time_ns() // 1_000
            _write(path, [((now + n) * 8 + row[0] % 8, *row[1:]) for n, row in enumerate(rows)])
            return False
        self.counters["stored"] += len(rows)
        if self._kafka is None:
            self._delete(path)
        else:
            self._stored_files.put_nowait(path.rename(path.with_suffix(_STORED)))
        return True

    async def _publish_file(self, path: Path) -> bool:
        """Send a file to Kafka. Return False if it must be retried."""
        assert self._kafka is not None
        is_sent = await self._kafka.send(orjson.loads(path.read_bytes()))
        if is_sent:
            self._delete(path)
        return is_sent

    def _delete(self, path: Path) -> None:
        self.bytes -= path.stat().st_size
        path.unlink()


def _write(path: Path, rows: list[Row]) -> None:
    """Write a file atomically, so that even a power failure cannot leave a partial file."""
    new = path.with_suffix(".tmp")
    with open(new, "wb", opener=partial(os.open, mode=0o600)) as file:
        file.write(orjson.dumps(rows))
        file.flush()
        os.fsync(file.fileno())
    new.replace(path)
