"""Sphinx's settings for `make docs`. The pages stay plain Markdown, which reads the same in the repository."""

from __future__ import annotations

import re
import shutil
from pathlib import Path

from docutils import nodes
from pygments.lexers.sql import PostgresLexer
from sphinx.application import Sphinx

project = html_title = "ShardForge"
extensions = ["myst_parser"]
root_doc = "README"
include_patterns = ["*.md", "docs/**.md"]
exclude_patterns = [".*", "build", "data", "src", "tests"]  # so that they are not walked
myst_heading_anchors = 6
highlight_language = "none"
smartquotes = False  # or the two dashes of an option would become one
html_theme = "furo"
html_show_copyright = False
html_copy_source = False
html_use_index = False


def _toctree(pages: list[str], option: str) -> str:
    return "\n".join(["", "```{toctree}", ":hidden:", option, "", *pages, "```", ""])


def _add_navigation(app: Sphinx, page: str, source: list[str]) -> None:
    """The sidebar is the README's table of the manual, so there is no second list of pages."""
    if page == root_doc:
        table = source[0].partition("## Manual")[2]
        for subject, links in re.findall(r"^\|[^|]*\| ([^|]+) \| (\[.*)", table, re.MULTILINE):
            source[0] += _toctree(re.findall(r"\]\(([\w/-]+)\.md\)", links), f":caption: {subject}")
    elif page == "docs/internals/README":
        source[0] += _toctree(["[a-z]*", "decisions/*"], ":glob:")


def _label_html_anchors(app: Sphinx, page: str, source: list[str]) -> None:
    """MyST does not look into HTML, in which some pages have anchors."""
    source[0] = re.sub(r'^<a id="([\w-]+)"></a>$', r"(\1)=", source[0], flags=re.MULTILINE)


def _note_labels(app: Sphinx, tree: nodes.document) -> None:
    """For a link from another page, MyST knows only the anchors of headings."""
    anchors = app.env.metadata[app.env.docname].setdefault("myst_slugs", {})
    for name, explicit in tree.nametypes.items():
        if explicit:
            anchors.setdefault(name, (0, tree.nameids[name], name))


def _add_index(app: Sphinx, error: Exception | None) -> None:
    if error is None:
        shutil.copyfile(Path(app.outdir, f"{root_doc}.html"), Path(app.outdir, "index.html"))


def setup(app: Sphinx) -> None:
    app.add_lexer("sql", PostgresLexer)
    app.connect("source-read", _add_navigation)
    app.connect("source-read", _label_html_anchors)
    app.connect("doctree-read", _note_labels)
    app.connect("build-finished", _add_index)
