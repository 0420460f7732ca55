"""The embedded server's command-line flags."""

import pytest

from rqlite_embedded import cli
from rqlite_embedded.server import TLS, Options


def test_defaults() -> None:
    assert cli.parse(["data"]) == ("data", Options(host="localhost", port=4001))


def test_one_dash_or_two_with_or_without_equals() -> None:
    line = (
        "-http-addr 0.0.0.0:80 --http-adv-addr=db:81 -fk --fsync normal -auth=a.json "
        "-http-cert c.pem --http-key=k.pem -http-ca-cert ca.pem --http-verify-client=true "
        "-node-id n -raft-addr h:1 -http-allow-origin * -time-limit 5m data"
    )
    _, options = cli.parse(line.split())
    assert (options.host, options.port, options.advertised) == ("0.0.0.0", 80, "db:81")
    assert (options.fk, options.fsync, options.auth) == (True, "normal", "a.json")
    assert options.tls == TLS("c.pem", "k.pem", "ca.pem", verify_client=True)
    assert (options.node_id, options.raft_addr, options.allow_origin) == ("n", "h:1", "*")
    assert options.time_limit == 300


def test_boolean_flag_does_not_consume_the_next_argument() -> None:
    assert cli.parse(["-fk", "data"])[1].fk is True
    assert cli.parse(["-fk=false", "data"])[1].fk is False
    assert cli.parse(["-http-addr", "[::1]:5", "data"])[1].host == "::1"


@pytest.mark.parametrize(
    "words",
    [
        "",
        "a b",
        "-nope data",
        "-http-addr",
        "-http-addr nowhere data",
        "-http-addr h:99999 data",
        "-fk=maybe data",
        "-fsync sometimes data",
        "-http-cert c.pem data",
        "-time-limit 5 data",
    ],
)
def test_invalid_arguments(words: str, capsys: pytest.CaptureFixture[str]) -> None:
    with pytest.raises(SystemExit, match="2"):
        cli.main(words.split())
    assert "usage:" in capsys.readouterr().err


def test_help(capsys: pytest.CaptureFixture[str]) -> None:
    with pytest.raises(SystemExit, match="0"):
        cli.main(["--help"])
    assert "-http-verify-client" in capsys.readouterr().out


def test_files_that_are_missing(tmp_path: object, capsys: pytest.CaptureFixture[str]) -> None:
    assert cli.main(["-auth", f"{tmp_path}/nope.json", f"{tmp_path}/data"]) == 1
    assert "nope.json" in capsys.readouterr().err
