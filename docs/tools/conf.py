"""The settings of Sphinx, for ``python -m docs.tools.website``. Its source folder is the repository."""

from pathlib import Path

import vsync

project = "vsync and dlm"
release = vsync.__version__
extensions = ["myst_parser", "docs.tools.navigation"]
root_doc = "README"
include_patterns = ["*.md", "docs/**.md", "tests/regressions/*.md"]
exclude_patterns = [".*", "site"]

myst_heading_anchors = 6  # as GitHub makes them
myst_enable_extensions = ["strikethrough"]
smartquotes = False  # they would make a dash of the -- in an option
highlight_language = "none"

html_theme = "furo"
html_title = f"{project} {release}"
html_static_path = ["theme"]
html_css_files = ["site.css"]
html_search_scorer = str(Path(__file__).with_name("scorer.js"))
html_copy_source = html_show_copyright = html_use_index = False
