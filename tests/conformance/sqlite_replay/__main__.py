"""Replay SQLite's own tests through the driver on a real rqlited, and compare the results with SQLite's."""

import argparse
import json
import logging
import shutil
import sys
import tomllib
from collections.abc import Generator
from contextlib import closing
from pathlib import Path
from tempfile import TemporaryDirectory
from types import ModuleType

from tests.conformance.sqlite_replay.compare import check
from tests.conformance.sqlite_replay.record import Event, find_files, fixed_half, other_half, record
from tests.conformance.sqlite_replay.replay import MODES, Replay
from tests.support.isolation import isolate_global_state
from tests.support.rqlited import RqlitedNode
from tests.support.servers import own_server
from tests.support.sqlite_oracle import load_apsw

_FILES_PER_NODE = 40  # each loaded database stays in the node's Raft log


def _arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__)
    add = parser.add_argument
    add("source", type=Path, help="SQLite's source folder")
    add("files", nargs="*", help="test files to replay, such as upsert1 (default: all)")
    add("--oracle", type=Path, required=True, help="a folder with the apsw for the server's SQLite")
    add("--mode", choices=MODES, action="append", help="default: all")
    add("--other-half", action="store_true", help="replay the rest, without known.toml")
    add("--resume", action="store_true", help="reuse the results of files that have been replayed")
    return parser.parse_intermixed_args()


def _nodes() -> Generator[RqlitedNode]:
    """Yield a node for each test file."""
    while True:
        with own_server("rqlited", fk=True) as [node]:
            yield from [node] * _FILES_PER_NODE


def _save(path: Path, content: object) -> None:
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(json.dumps(content))


def _events(path: Path, cache: Path, apsw: ModuleType) -> list[Event]:
    saved = cache / "events" / f"{path.stem}.json"
    if not saved.exists():
        _save(saved, record(path, apsw))
    return [Event(*fields) for fields in json.loads(saved.read_text())]


def main() -> int:
    args = _arguments()
    if shutil.which("tclsh") is None:
        sys.exit("This suite needs tclsh on PATH.")
    paths = {path.stem: path for path in find_files(args.source)}
    if not paths or args.files - paths.keys():
        sys.exit(f"No such test files in {args.source}.")
    logging.disable()
    apsw, has_failed = load_apsw(args.oracle), False
    cache = Path(".cache/sqlite-replay", (args.source / "VERSION").read_text().strip())
    known = tomllib.loads(Path(__file__).with_name("known.toml").read_text()).get("difference", [])
    half = other_half if args.other_half else fixed_half
    with closing(_nodes()) as nodes:
        for mode in args.mode or MODES:
            results = {}
            for name in args.files or paths:
                if not (events := half(_events(paths[name], cache, apsw))):
                    continue
                saved = cache / half.__name__ / mode / f"{name}.json"
                if not (args.resume and saved.exists()):
                    print(mode, name, file=sys.stderr)
                    with isolate_global_state(), TemporaryDirectory() as folder:
                        replay = Replay(mode, next(nodes), apsw, Path(folder))
                        replay.run(events)
                    _save(saved, [replay.statements, replay.differences])
                results[name] = json.loads(saved.read_text())
            totals, problems = check(mode, results, [] if args.other_half else known)
            print(*problems, f"{mode}: {dict(totals)}", sep="\n", flush=True)
            has_failed |= bool(problems)
    return int(has_failed)


if __name__ == "__main__":
    sys.exit(main())
