"""Kafka forwarding, tested against the client library's mock brokers."""

from __future__ import annotations

import asyncio
import json
from pathlib import Path
from unittest.mock import Mock

import pytest

from logs.query import Query
from logs.spool import Spool
from logs.store import Store

confluent_kafka = pytest.importorskip("confluent_kafka")
pytestmark = pytest.mark.more


def test_lines_arrive_in_order_across_a_restart(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    from logs.kafka import Kafka

    monkeypatch.setattr("logs.spool.STOP_SECONDS", 120.0)  # generous, for busy machines
    mock = confluent_kafka.Producer({"test.mock.num.brokers": 1})
    (broker,) = mock.list_topics(timeout=20).brokers.values()
    address = f"{broker.host}:{broker.port}"

    async def send(store: Store, brokers: str, numbers: range) -> None:
        spool = Spool(tmp_path, store, kafka=Kafka(brokers, "logs"))
        for number in numbers:
            spool.add(b'<14>1 - web shop - - [a@1 b="c"] line %d' % number, "10.0.0.1")
        spool.stop()
        await spool.run()

    async def main() -> None:
        async with Store(f":memory:{tmp_path}") as store:
            with monkeypatch.context() as patch:
                patch.setattr("logs.spool.STOP_SECONDS", 0.5)
                await send(store, "127.0.0.1:1", range(3))  # a closed port
            await send(store, address, range(3, 5))
            assert len(await store.search(Query())) == 5

    asyncio.run(main())
    assert list(tmp_path.iterdir()) == []
    consumer = confluent_kafka.Consumer({"bootstrap.servers": address, "group.id": "test"})
    partitions = consumer.list_topics("logs", timeout=20).topics["logs"].partitions
    beginning = confluent_kafka.OFFSET_BEGINNING
    consumer.assign([confluent_kafka.TopicPartition("logs", n, beginning) for n in partitions])
    events = [json.loads(message.value()) for message in consumer.consume(5, timeout=20)]
    consumer.close()
    assert [event["message"] for event in events] == [f"line {number}" for number in range(5)]
    first = events[0]
    assert (first["priority"], first["host"], first["data"]) == (14, "web", {"a@1": {"b": "c"}})


def test_a_client_that_has_failed_is_replaced(monkeypatch: pytest.MonkeyPatch) -> None:
    from logs.kafka import Kafka

    error = confluent_kafka.KafkaError(confluent_kafka.KafkaError._FATAL)
    broken = Mock(produce=Mock(side_effect=confluent_kafka.KafkaException(error)))
    working = Mock(flush=Mock(return_value=0))
    monkeypatch.setattr("logs.kafka.Producer", Mock(side_effect=[broken, working]))
    kafka = Kafka("broker", "logs")
    rows = [(6, "all info", None, 1, "web", "", "", "", "", "line")]
    assert [asyncio.run(kafka.send(rows)) for _ in range(2)] == [False, True]
