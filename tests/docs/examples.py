"""Run a page's Python examples: python tests/docs/examples.py README.md

This script needs only the driver, so it can also test an installed wheel.
"""

import re
import sys
from pathlib import Path

_BLOCK = re.compile(r"^```python\n(.*?)^```", re.DOTALL | re.MULTILINE)


def blocks(page: Path) -> list[str]:
    """Return the Python examples of a page."""
    return _BLOCK.findall(page.read_text(encoding="utf-8"))


def run(page: Path) -> None:
    """Run a page's examples in order, in a shared namespace."""
    namespace: dict[str, object] = {"__name__": "__example__"}
    for number, block in enumerate(blocks(page), 1):
        code = compile(block, f"{page.name}, example {number}", "exec", dont_inherit=True)
        exec(code, namespace)


if __name__ == "__main__":
    for name in sys.argv[1:]:
        run(Path(name))
        print(f"{name}: {len(blocks(Path(name)))} examples passed")
