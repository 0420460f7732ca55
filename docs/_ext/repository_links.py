"""A Sphinx extension that offers the repository's other Markdown files as downloads.

MyST does so for any other linked file, but takes a Markdown file for a page of the manual.
"""

import os
from pathlib import Path
from typing import Any

from sphinx.addnodes import download_reference, pending_xref
from sphinx.application import Sphinx


def _link_files(app: Sphinx, doctree: Any) -> None:
    for node in list(doctree.findall(pending_xref)):
        # The name of a page is relative to the manual's folder.
        if node.get("refdomain") == "doc" and Path(node["reftarget"]).is_absolute():
            target = os.path.relpath(f"{node['reftarget']}.md", app.srcdir)
            node.replace_self(
                download_reference("", "", *node.children, reftarget=target)
            )


def setup(app: Sphinx) -> dict[str, bool]:
    # Sphinx collects the downloads at the default priority of 500.
    app.connect("doctree-read", _link_files, priority=400)
    return {"parallel_read_safe": True}
