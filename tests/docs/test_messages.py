"""Messages cite the manual's sections, because a wheel does not contain its files."""

import ast
import re

from tests.docs.page_lists import ROOT

PACKAGES = ("pyrqlite", "django_rqlite", "sqlalchemy_rqlite", "rqlite_embedded")


def strings() -> list[str]:
    """Return the packages' string literals, except module docstrings, which are for maintainers."""
    found = []
    for package in PACKAGES:
        for file in (ROOT / package).rglob("*.py"):
            module = ast.parse(file.read_text(encoding="utf-8"))
            docstring = ast.get_docstring(module, clean=False)
            for node in ast.walk(module):
                if isinstance(node, ast.Constant) and isinstance(node.value, str):
                    if node.value != docstring:
                        found.append(node.value)
    return found


def test_messages_cite_sections_that_exist() -> None:
    text = "\n".join(strings())
    manual = "\n".join(page.read_text(encoding="utf-8") for page in ROOT.glob("docs/**/*.md"))
    headings = set(re.findall(r"^#+ (.+)", manual, re.MULTILINE))
    cited = set(re.findall(r'"([^"\n]+)" in the manual', text))

    assert re.findall(r"[\w/-]+\.md\b", text) == []
    assert cited
    assert cited - headings == set()
