"""Capture harlequin.svg: `python docs/draw_harlequin.py`. Requires rqlited and Harlequin."""

import asyncio
import re
from contextlib import closing
from pathlib import Path

from harlequin import Harlequin

import pyrqlite
from pyrqlite.contrib.harlequin import RqliteAdapter
from pyrqlite.local_cluster import LocalCluster

PICTURE = Path(__file__).with_name("harlequin.svg")
TABLES = """
CREATE TABLE star (id INTEGER PRIMARY KEY, name TEXT, magnitude REAL);
CREATE TABLE planet (id INTEGER PRIMARY KEY, star_id INTEGER REFERENCES star, name TEXT);
INSERT INTO star (name, magnitude) VALUES ('Sirius', -1.46), ('Vega', 0.03), ('Rigel', 0.13);
"""


async def draw(url: str) -> None:
    """Run one query in Harlequin and save a screenshot."""
    app = Harlequin(RqliteAdapter([url]))
    async with app.run_test(size=(110, 24)) as pilot:
        while app.editor is None or not app.data_catalog.database_tree.root.children:
            await pilot.pause(0.1)
        for node in app.data_catalog.database_tree.root.children:
            node.expand()
        app.editor.text = "SELECT name, magnitude\nFROM star\nORDER BY magnitude"
        await pilot.press("ctrl+j")
        while not app.results_viewer.tab_count:
            await pilot.pause(0.1)
        await pilot.pause(6)  # wait for notifications to disappear
        picture = app.export_screenshot(title=f"harlequin -a rqlite {url}")
    # The documentation must not load external fonts.
    picture = re.sub(r"@font-face \{.*?\}\s*", "", picture, flags=re.DOTALL)
    PICTURE.write_text(picture, encoding="utf-8")


if __name__ == "__main__":
    with LocalCluster() as cluster:
        first = cluster.url.partition(",")[0]
        with closing(pyrqlite.connect(first, autocommit=True)) as connection:
            connection.executescript(TABLES)
        asyncio.run(draw(first))
