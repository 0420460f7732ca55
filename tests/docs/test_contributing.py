"""The contributor documentation lists every test folder and framework patch."""

import re
from configparser import ConfigParser
from fnmatch import fnmatch

import pytest

from tests import ROOT

# The folders of `unit` mirror the packages, and the map leaves out the last level of the others.
LEVELS = ("*", "cluster/*", "conformance/*", "docs/*", "integration/*", "integration/driver/*")
FOLDERS = sorted(
    file.parent.relative_to(ROOT / "tests").as_posix()
    for level in LEVELS
    for file in ROOT.glob(f"tests/{level}/__init__.py")
)


@pytest.mark.parametrize("folder", FOLDERS)
def test_folder_is_listed(folder: str) -> None:
    assert f"]({folder})" in (ROOT / "tests" / "README.md").read_text()


def test_every_environment_has_a_make_target() -> None:
    config = ConfigParser(interpolation=None)
    config.read(ROOT / "tox.ini")
    environments: set[str] = set()
    for section in config.sections():
        if found := re.fullmatch(r"testenv:([\w-]*)(?:\{(.*)\}([\w-]*))?", section):
            prefix, choices, suffix = found.groups("")
            environments.update(f"{prefix}{choice}{suffix}" for choice in choices.split(","))

    makefile = (ROOT / "Makefile").read_text().replace("\\\n", " ")
    listed = " ".join(re.findall(r"(?m)^ENVIRONMENTS = (.*)", makefile))
    rules = " ".join(re.findall(r"(?m)^([\w %-]+):", makefile))
    targets = [*listed.split(), *rules.split()]

    assert {"test", "load", "program-celery", "django-all"} <= environments
    for name in environments:
        assert any(fnmatch(name, target.replace("%", "*")) for target in targets), name


def test_framework_patches_are_listed_with_existing_tests() -> None:
    section = (ROOT / "tests" / "FRAMEWORKS.md").read_text()
    patch = re.compile(r"\n *[A-Z]\w+\.\w+ = ")
    modules = [file for file in ROOT.glob("*_rqlite/*.py") if patch.search(file.read_text())]
    assert modules
    for module in modules:
        assert f"| `{module.relative_to(ROOT).as_posix()}` |" in section
    for module in ROOT.glob("*_rqlite/*.py"):
        source = module.read_text()
        assert not re.search(r"_getframe|currentframe|walk_stack|inspect\.stack", source)
        private_names = set(re.findall(r"(?<!self)(?<!dialect)\.(_[A-Za-z]\w*)", source))
        for name in private_names - {"_meta"}:  # a public API of Django
            assert f"{name}`" in section, module
    for file, test in re.findall(r"`(tests/[\w/.]+)(?:::(\w+))?`", section):
        assert f"def {test or 'test_'}" in (ROOT / file).read_text()


def test_workflow_runs_each_slow_directory_once() -> None:
    workflow = (ROOT / ".github" / "workflows" / "ci.yml").read_text()
    job = workflow.partition("\n  slow:")[2].partition("steps:")[0]
    selected = re.findall(r" (tests/\S+)", job)
    deselected = re.findall(r"--deselect=(\S+)", job)

    assert selected
    assert sorted(selected) == sorted(set(deselected))
