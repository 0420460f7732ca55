"""The documentation's pages, grouped by what their examples need."""

from tests import ROOT
from tests.support.pages import DOCS

PROGRAMS = ROOT / "examples" / "programs" / "README.md"  # covered by tests/conformance/programs

# A simulated reader follows these pages step by step.
TASKS = [
    DOCS / f"{name}.md"
    for name in ("backups", "command", "deploy", "local-reads", "recipes", "recover", "tutorial")
]
CLUSTER_TASKS = [page for page in TASKS if "localhost:4001" in page.read_text(encoding="utf-8")]
# The Python examples of the others run without a server.
PAGES = sorted({ROOT / "README.md", *DOCS.glob("*.md")} - set(TASKS))
