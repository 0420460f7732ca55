"""Kafka forwarding, tested against the client library's mock brokers."""

import asyncio
import json
from pathlib import Path
from unittest.mock import Mock

import pytest

from logs.__main__ import main as run_command
from logs.query import Query
from logs.spool import Spool
from logs.store import Store

confluent_kafka = pytest.importorskip("confluent_kafka")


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
    assert len({event["id"] for event in events}) == 5
    first = events[0]
    assert (first["priority"], first["host"], first["data"]) == (14, "web", {"a@1": {"b": "c"}})


def test_a_client_that_has_failed_is_replaced(monkeypatch: pytest.MonkeyPatch) -> None:
    from logs.kafka import Kafka

    error = confluent_kafka.KafkaError(confluent_kafka.KafkaError._FATAL)
    broken = Mock(produce=Mock(side_effect=confluent_kafka.KafkaException(error)))
    working = Mock(flush=Mock(return_value=0))
    producers = Mock(side_effect=[broken, working])
    monkeypatch.setattr("logs.kafka.Producer", producers)
    kafka = Kafka("broker", "logs", {"security.protocol": "SSL"})
    rows = [(6, "all info", None, 1, "web", "", "", "", "", "line")]
    assert [asyncio.run(kafka.send(rows)) for _ in range(2)] == [False, True]
    assert producers.call_args.args[0]["security.protocol"] == "SSL"


def test_only_a_resent_line_repeats_an_id(monkeypatch: pytest.MonkeyPatch) -> None:
    from logs.kafka import Kafka

    producer = Mock(flush=Mock(return_value=0))
    monkeypatch.setattr("logs.kafka.Producer", Mock(return_value=producer))
    rows = [
        (6, "all info", None, 1, "web", "", "", "", "", "line"),
        (14, "all info", None, 1, "web", "", "", "", "", "line"),  # the same text again
        (6, "all info", None, 1, "mail", "", "", "", "", "line"),  # from another database
    ]
    asyncio.run(Kafka("broker", "logs").send(rows))
    asyncio.run(Kafka("broker", "logs").send(rows[1:]))

    ids = [json.loads(call.args[1])["id"] for call in producer.produce.call_args_list]
    assert len(set(ids)) == 3
    assert ids[3:] == ids[1:3]


def test_settings_keep_the_punctuation_of_a_password(tmp_path: Path) -> None:
    from logs.kafka import read_settings

    path = tmp_path / "kafka.properties"
    path.write_text("# login\n\nsasl.username = logs\nsasl.password=a #b%c==\n", "utf-8-sig")
    assert read_settings(path) == {"sasl.username": "logs", "sasl.password": "a #b%c=="}


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("sasl.password secret", "line 1: expected name=value"),
        ("sasl.password: secret==", "line 1: expected name=value"),
        ("sasl.pasword=secret", "sasl.pasword"),
        ("security.protocol=SSL\nssl.ca.location=missing.pem", "ssl.ca.location"),
        ("enable.idempotence=false\nacks=0", "acks"),  # would lose lines
    ],
)
def test_invalid_settings_stop_the_collector(
    text: str, message: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    Path("settings").write_text(text)
    options = ["--url", f":memory:{tmp_path}", "--kafka", "127.0.0.1:1"]
    monkeypatch.setattr("sys.argv", ["logs", "run", *options, "--kafka-config", "settings"])

    with pytest.raises(SystemExit, match=message) as raised:
        run_command()
    assert "secret" not in str(raised.value)
