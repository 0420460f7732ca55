"""Settings of the documentation's site: `make docs` builds it into build/docs."""

from importlib import metadata

project = html_title = "pyrqlite"
release = metadata.version("pyrqlite")
extensions = ["myst_parser", "sphinx.ext.autodoc", "sphinxcontrib.mermaid"]
myst_heading_anchors = 3
myst_fence_as_directive = ["mermaid"]
smartquotes = False  # a search for the text of an error has to find it
html_theme = "furo"
html_static_path = ["_static"]
html_css_files = ["site.css"]
autodoc_member_order = "bysource"
autodoc_typehints = "signature"
maximum_signature_line_length = 100  # a longer one gets a line for each parameter
default_role = "literal"  # docstrings write `code` as Markdown does
