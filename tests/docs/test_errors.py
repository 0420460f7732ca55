"""The page about errors has each message of the driver and the dialects, and no other."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

from pyrqlite import errors
from tests.docs.messages import messages

ROOT = Path(__file__).parents[2]
PAGE = (ROOT / "docs" / "errors.md").read_text(encoding="utf-8")
# No user needs these: the driver catches the first two and asks the server, and the last is the link to the page.
NOT_EXPLAINED = (
    "the node was restarted",
    "the schema has changed, and perhaps the columns of the query",
    "What to do: ",
)


def quotes(text: str) -> list[str]:
    return re.findall(r"^> (.+)$", text.replace("\\`", "`"), re.MULTILINE)


def test_page_has_each_message_and_no_other() -> None:
    """For a new message, add a line "> its first words" to docs/errors.md, with … for values; then what to do."""
    sources = [
        (package, file.read_text(encoding="utf-8"))
        for package in ("pyrqlite", "sqlalchemy_rqlite", "django_rqlite")
        for file in (ROOT / package).rglob("*.py")
    ]
    found = {(package, *each) for package, source in sources for each in messages(source)}
    everywhere = [*quotes(PAGE), *NOT_EXPLAINED]
    # An error of the driver points to the section of its class, so its message has to be there.
    sections = {("pyrqlite", part.partition("\n")[0]): quotes(part) for part in PAGE.split("\n## ")}
    missing = [
        f"{kind}: {text}"
        for package, kind, text in sorted(found)
        if not any(quote in text for quote in sections.get((package, kind), everywhere))
    ]
    assert not missing, "\n".join(["Not in docs/errors.md:", *missing])
    # The sources also have the messages of SQLite that the driver knows.
    known = "\n".join(text for *_, text in [*found, *sources])
    assert [quote for quote in everywhere if quote not in known] == []


def test_each_message_is_followed_by_what_to_do() -> None:
    entries = re.findall(r"^> (.+)\n(?!>)((?:\n|[^>#\n].*\n)*)", PAGE, re.MULTILINE)
    assert [quote for quote, advice in entries if not re.search(r"\*\*|what to do", advice)] == []


@pytest.mark.parametrize(
    ("source", "texts"),
    [
        ("raise Refused(f'no {name!r} ' 'here')", {"no … here"}),
        ("def f(): return errors.DataError('a' + ('b' if x else ''))", {"a", "ab"}),
        ("TEXT = 'a'\ndef f():\n text = f'{TEXT} b'\n raise DataError(text)", {"a b"}),
        ("TEXTS = {1: 'a {}', 2: 'b'}\nwarn(TEXTS[n].format(x), UserWarning)", {"a …", "b"}),
        ("error.args = ('a',); error.add_note('b')", {"a", "b"}),
        ("raise DataError(str(error))", set()),
    ],
)
def test_messages_are_found(source: str, texts: set[str]) -> None:
    assert {text for _, text in messages(source)} == texts


@pytest.mark.parametrize(
    "name", [name for name in vars(errors) if name.endswith("Error") and name != "Error"]
)
def test_errors_point_to_their_section(name: str) -> None:
    error = getattr(errors, name)("text")
    assert f"## {name}\n" in PAGE
    assert error.__notes__ == [f"What to do: {errors._PAGE}#{name.lower()}"]
