"""Forward stored lines to Apache Kafka, with at-least-once delivery and per-host ordering."""

from __future__ import annotations

import asyncio
import json
import logging
from collections.abc import Iterator, Sequence
from typing import Any

from confluent_kafka import KafkaError, KafkaException, Message, Producer

from .store import Row, as_dict

log = logging.getLogger("logs")


class Kafka:
    """A producer for one topic. `brokers` is a comma-separated list of `host:port` addresses."""

    def __init__(self, brokers: str, topic: str) -> None:
        self._topic = topic
        # Idempotence preserves ordering when the client retries a request.
        self._options: dict[str, Any] = {"bootstrap.servers": brokers, "enable.idempotence": True}
        self._producer = Producer(self._options)

    async def send(self, rows: Sequence[Row]) -> bool:
        """Send lines, and return whether Kafka has confirmed all of them."""
        failures: list[KafkaError] = []

        def on_delivery(error: KafkaError | None, message: Message) -> None:
            if error is not None:
                failures.append(error)

        try:
            for host, value in _events(rows):
                self._producer.produce(self._topic, value, key=host, on_delivery=on_delivery)
            while await asyncio.to_thread(self._producer.flush, 0.5):
                pass  # flush in short intervals to keep shutdown fast
        except KafkaException as error:
            failures.append(error.args[0])
            self._producer = Producer(self._options)  # a fatal error leaves the producer unusable
        if failures:
            log.warning("cannot send lines to Kafka, will retry: %s", failures[0])
        return not failures


def _events(rows: Sequence[Row]) -> Iterator[tuple[str, bytes]]:
    """Yield the key and the value for each line."""
    for row in rows:
        line = as_dict(row)
        event = {
            "priority": line["facility"] * 8 + row[0] % 8,
            "version": 1,
            "timestamp": line["timestamp"] or line["arrival"],
            **{name: line[name] for name in ("host", "app", "pid", "msgid", "message", "data")},
        }
        value = json.dumps(event, ensure_ascii=False).encode()
        yield line["host"], value
