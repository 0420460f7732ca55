"""The documentation's pages, grouped by what their examples need."""

from pathlib import Path

ROOT = Path(__file__).parents[2]
NEEDS_NODES = ROOT / "docs" / "local-reads.md"
PROGRAMS = ROOT / "docs" / "programs.md"  # covered by tests/programs
PAGES = sorted({ROOT / "README.md", *(ROOT / "docs").glob("*.md")} - {NEEDS_NODES, PROGRAMS})
TASKS = sorted([NEEDS_NODES, *(ROOT / "docs").glob("*/*.md")])
CLUSTER_TASKS = [page for page in TASKS if "localhost:4001" in page.read_text()]
