"""Take a recipe's commands from its page, and run them as if they were pasted into a shell."""

import os
import re
import shlex
import shutil
import subprocess
import sys
from pathlib import Path
from textwrap import dedent

from tests import ROOT

DOCS = ROOT / "docs"
_CODE = re.compile(r"^ *```(\w+)\n(.*?)^ *```$|`([^`]+)`", re.DOTALL | re.MULTILINE)
_EXAMPLE_URL = re.compile(r"\bURL\b|http://(?:localhost|host1|10\.0\.0\.1):4001")
# A command that is only named, such as `pyrqlite load`, has no arguments.
_INLINE_COMMAND = re.compile(r"pyrqlite \S+ \S|sqlite3 \S")


def section(page: str, heading: str) -> str:
    """Return the text under a heading, up to the next heading of any level."""
    text = (DOCS / page).read_text(encoding="utf-8")
    _, rest = re.split(rf"(?m)^#+ {re.escape(heading)}\n", text)
    return re.split(r"\n\n##+ ", rest)[0]


def blocks(text: str, *languages: str) -> list[str]:
    """Return the code blocks in these languages."""
    return [dedent(code) for language, code, _ in _CODE.findall(text) if language in languages]


def inline_code(text: str, start: str) -> str:
    """Return the only piece of inline code that begins with `start`."""
    [code] = [code for _, _, code in _CODE.findall(text) if code.startswith(start)]
    return str(code)


def commands(text: str) -> list[str]:
    """Return the shell blocks and the inline commands, in the order of the page."""
    found = []
    for language, block, inline in _CODE.findall(text):
        if language in ("sh", "bash", "console"):
            found.append(dedent(block).strip())
        elif _INLINE_COMMAND.match(inline):
            found.append(inline)
    return found


def paste(command: str, url: str, answers: str = "") -> subprocess.CompletedProcess[str]:
    """Run shell commands at a terminal, with `url` in place of the page's address."""
    script = _EXAMPLE_URL.sub(url, command)
    if shutil.which("sqlite3") is None:
        script = f'sqlite3() {{ {shlex.quote(sys.executable)} -m apsw "$@"; }}\n{script}'
    path = os.pathsep.join([str(Path(sys.executable).parent), os.environ["PATH"]])

    keyboard, terminal = os.openpty()
    try:
        os.write(keyboard, f"{answers}\nn\n".encode())
        return subprocess.run(
            ["bash", "-c", script],
            env={**os.environ, "PATH": path},
            stdin=terminal,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            timeout=300,
        )
    finally:
        os.close(keyboard)
        os.close(terminal)


def follow(command: str, url: str) -> str:
    """Like `paste`, but confirm a question, assert that the commands succeed, and return their output."""
    result = paste(command, url, answers="y")
    assert result.returncode == 0, f"{command}\n{result.stdout}"
    return result.stdout
