"""Datasette serves and searches a database of books."""

import json
import re
import shutil
import urllib.error
import urllib.request
from contextlib import closing
from pathlib import Path
from urllib.parse import quote

import pytest

import pyrqlite
from tests.conformance.programs.running import (
    PAGE,
    SCENARIOS,
    TIMEOUT,
    ScenarioComparison,
    ScenarioSite,
)
from tests.support.guard_inputs import SLOW_QUERY
from tests.support.pages import steps
from tests.support.rqlited import User, free_port
from tests.support.secured import running_secured_cluster

pytest.importorskip("datasette")
pytestmark = pytest.mark.cluster

SEARCH = "/library/book.json?_search=garden+night&_sort_desc=price&_shape=array"
LISTS = ["/library", "/library.json"]
# Index pages omit counts that take over 10 ms. They also show the file size.
COUNTS = r'(Many|[\d,]+) rows?|"(count|size)": \w+'
PAGES = [
    *LISTS,
    "/library/book",
    "/library/book.json?_next=100&_labels=on",
    "/library/book.json?price__gt=20&title__contains=sea&tags__arraycontains=river",
    "/library/book.json?_facet=genre&_facet=author&_facet_date=published&_facet_array=tags",
    SEARCH,
    "/library/book?_search=cafe&_facet=genre",
    "/library/book.json?_search=win*+NOT+sea&_searchmode=raw",
    "/library/book.json?_search_title=stone",
    "/library/book.csv?_stream=on",
    "/library/book/7",
    "/library/book/7.blob?_blob_column=cover",
    "/library/author/a1",
    "/library/stock/3,north.json",
    "/library/note",
    "/library/cheap",
    "/library.json?sql="
    + quote("select genre, avg(price) from book where id > :n group by 1")
    + "&n=9",
    "/library.json?sql=" + quote("select name from sqlite_master"),
    "/library.json?sql=" + quote("select nothing_here from book"),
]
SLOW = "/library.json?_timelimit=50&sql=" + quote(SLOW_QUERY)
# The other default limits are 50 and 200 ms, which a busy machine exceeds.
LIMITS = ["sql_time_limit_ms", "facet_time_limit_ms", "facet_suggest_time_limit_ms"]


def test_pages(compare: ScenarioComparison, foreign_keys: bool) -> None:
    def scenario(site: ScenarioSite) -> dict[str, tuple[int, str]]:
        def get(page: str) -> tuple[int, str]:
            try:
                response = urllib.request.urlopen(f"http://{address}{page}", timeout=TIMEOUT)
            except urllib.error.HTTPError as error:
                response = error
            with response:
                text = response.read().decode().replace(address, "host")
            if page in LISTS:
                text = re.sub(COUNTS, "", text)
            return response.status, re.sub(r'took [\d.]+ms|"query_ms": [\d.]+', "", text)

        site.run(f"python {SCENARIOS}/datasette_data.py")
        address = f"127.0.0.1:{(port := free_port())}"
        limits = " ".join(f"--setting {name} 30000" for name in LIMITS)
        site.start(f"datasette library.db --port {port} {limits}").wait_for("Uvicorn running")
        seen = {page: get(page) for page in PAGES}
        site.kill_leader()
        assert "stock" in get("/")[1]  # its order depends on those counts
        return seen | {f"later {page}": get(page) for page in [*PAGES, SLOW]}

    seen = compare(scenario, "library.db", foreign_keys=foreign_keys)
    assert [seen[page][0] for page in PAGES] == [200] * (len(PAGES) - 1) + [400]
    assert "The garden of the night" in seen[SEARCH][1]
    assert "SQL query took too long" in seen[f"later {SLOW}"][1]


def test_immutable_file(compare: ScenarioComparison) -> None:
    def scenario(site: ScenarioSite) -> object:
        site.run(f"python {SCENARIOS}/datasette_data.py")
        site.kill_leader()
        limits = " ".join(f"--setting {name} 30000" for name in LIMITS)
        page = "/library/book/7.json?_shape=array"
        return json.loads(site.run(f"datasette -i library.db {limits} --get '{page}'"))

    assert compare(scenario, "library.db")


def test_recipe_with_a_user_who_cannot_write(
    rqlited_binary: Path, tmp_path: Path, foreign_keys: bool
) -> None:
    texts = [step.text.strip() for step in steps(PAGE)]
    entry, command = [text for text in texts if "change-me-4" in text or "datasette@" in text]
    fields = json.loads(entry)
    user = User(fields["username"], fields["password"], tuple(fields["perms"]))
    port = free_port()

    def get(page: str) -> object:
        with urllib.request.urlopen(f"http://127.0.0.1:{port}{page}", timeout=TIMEOUT) as response:
            return json.load(response)

    with (
        running_secured_cluster(
            rqlited_binary, tmp_path, foreign_keys=foreign_keys, more_users=[user]
        ) as cluster,
        closing(pyrqlite.connect(cluster.url(), autocommit=True)) as writer,
        closing(ScenarioSite(tmp_path / "site", "library.db")) as site,
    ):
        writer.execute("CREATE TABLE book (id INTEGER PRIMARY KEY, title TEXT)")
        writer.execute("INSERT INTO book (title) VALUES ('Dune')")
        site.folder.mkdir()
        shutil.copy(cluster.tls.ca, site.folder / "cert.pem")

        command = command.replace("localhost:4001", cluster.followers()[0].http_address)
        limits = " ".join(f"--setting {name} 30000" for name in LIMITS)
        command = f"env RQLITE_PASSWORD={user.password} {command} --port {port} {limits}"
        site.start(command).wait_for("Uvicorn running")
        assert get("/library/book.json?_shape=array") == [{"id": 1, "title": "Dune"}]

        with pytest.raises(urllib.error.HTTPError, match="400") as refused:
            get("/library.json?sql=" + quote("select title from book for update"))
        refused.value.close()

        cluster.leader().kill()
        writer.execute("INSERT INTO book (title) VALUES ('Emma')")
        count = "/library.json?_shape=array&sql=" + quote("select count(*) n from book")
        assert get(count) == [{"n": 2}]
