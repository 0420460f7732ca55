"""Format the shell commands that messages suggest."""

import shlex
import sys


def shell_quote(text: str) -> str:
    """Quote a path or URL for a suggested shell command, using double quotes for cmd.exe."""
    quoted = shlex.quote(text)
    return f'"{text}"' if sys.platform == "win32" and quoted != text else quoted
