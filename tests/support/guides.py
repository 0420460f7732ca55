"""Read configuration files and rqlited command lines from the manual and its examples."""

import re
import shlex
import subprocess
from configparser import RawConfigParser
from pathlib import Path

from pyrqlite.local_cluster import find_rqlited
from tests import ROOT
from tests.support.pages import steps
from tests.support.rqlited import version_of

DOCS = ROOT / "docs"
DEPLOYMENT_FILES = DOCS.parent / "examples" / "deploy"


def files(page: str, language: str) -> list[str]:
    return [step.text for step in steps(DOCS / page) if step.language == language]


def first_block(page: str, containing: str) -> str:
    """Return the page's first code block that contains this text."""
    return next(step.text for step in steps(DOCS / page) if containing in step.text)


def for_this_rqlited(arguments: str) -> str:
    """Remove the flag that the manual says to omit before rqlite 10.4."""
    binary = find_rqlited()
    if binary is None or version_of(binary) >= (10, 4):
        return arguments
    return re.sub(r" -write-queue-retry[ =]\d+", "", arguments)


def systemd_nodes() -> list[str]:
    text = (DEPLOYMENT_FILES / "rqlited.service").read_text()
    unit = RawConfigParser()
    unit.optionxform = str  # type: ignore[assignment, method-assign]
    unit.read_string(text.replace("\\\n", ""))
    program, *arguments = shlex.split(unit["Service"]["ExecStart"])
    assert program.endswith("/rqlited")
    command = for_this_rqlited(" ".join(arguments))
    return [command.replace("${ADDRESS}", f"10.0.0.{n}") for n in (1, 2, 3)]


def encrypted_nodes() -> list[str]:
    """The node commands with the certificate, users and options from the manual."""
    make_certificate = first_block("deploy.md", "openssl req")
    start = first_block("deploy.md", "-auth users.json")
    subprocess.run(["bash", "-ec", make_certificate.replace("10.0.0.", "127.0.0.")], check=True)
    [users] = files("deploy.md", "json")
    Path("users.json").write_text(users)
    options = " ".join(start.replace("\\\n", "").partition("-auth")[1:]).removesuffix(" data\n")
    return [f"{options} {arguments}" for arguments in systemd_nodes()]
