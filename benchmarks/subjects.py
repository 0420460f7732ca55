"""The client libraries ("subjects") compared by the `peers` benchmark."""

import enum
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from pathlib import Path

from benchmarks import clients
from benchmarks.clients import Client

ROOT = Path(__file__).resolve().parents[1]
KNOWN_VERSIONS = ("--constraint", str(ROOT / "constraints.txt"))


class Kind(enum.Enum):
    """A client's role in the comparison."""

    BARE = "bare"
    PEER = "peer"
    DRIVER = "driver"


@dataclass(frozen=True)
class Subject:
    """A client library to benchmark.

    Attributes:
        distribution: The package whose version is reported.
        install: Arguments for `pip install` in the client's virtual environment.
        in_process: Whether the client uses the embedded server through a `file:` URI.
        fewer: Reduced operation counts, by case name, for cases that would take too long.
    """

    name: str
    kind: Kind
    connect: Callable[[str], Client]
    distribution: str = ""
    install: tuple[str, ...] = ()
    in_process: bool = False
    fewer: Mapping[str, int] = field(default_factory=dict)


def _peer(name: str, requirement: str, connect: Callable[[str], Client], **fewer: int) -> Subject:
    distribution = requirement.partition("==")[0]
    return Subject(
        name, Kind.PEER, connect, distribution, (requirement, *KNOWN_VERSIONS), fewer=fewer
    )


def _driver(name: str, extras: str, in_process: bool = False) -> Subject:
    install = ("--editable", f"{ROOT}{extras}", *KNOWN_VERSIONS)
    return Subject(name, Kind.DRIVER, clients.driver, "pyrqlite", install, in_process)


SUBJECTS = {
    subject.name: subject
    for subject in (
        Subject("http.client", Kind.BARE, clients.BareHTTP),
        _peer("pyrqlite-2", "pyrqlite==2.2.3", clients.pyrqlite_2),
        _peer("rqdb", "rqdb==1.6.5", clients.rqdb),
        _peer(
            "tangled-pyrqlite", "tangled-pyrqlite==0.1.9", clients.connect_tangled, bulk_insert=200
        ),
        _driver("plain", ""),
        _driver("fast", "[fast]"),
        _driver("in-process", "[embedded,fast]", in_process=True),
    )
}
