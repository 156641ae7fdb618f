"""Puts each sentence of the Markdown pages on a line of its own: `python -m docs.site.sentences [PAGE...]`.

A diff then shows the sentences that changed. Only the line breaks inside paragraphs move, so a page renders as before.
"""

from __future__ import annotations

import re
import sys
from itertools import pairwise
from pathlib import Path

from markdown_it import MarkdownIt

ROOT = Path(__file__).parents[2]
MARKDOWN = MarkdownIt("commonmark").enable("table")

_UNBROKEN = r"""(?P<ticks>`+).+?(?P=ticks) | \[[^]]*\]\([^)]*\) | "[^"]*[^".?!]" | \.\.\. | \b(?:e\.g|i\.e|vs)\."""
"""Code, links, quotations, ellipses and abbreviations. A full stop in them ends no sentence."""
_LABEL = r"\*\*R\d+\."
"""The number of a rule stays with its name."""
_BLOCK = r"(?:[-+*]|\#+|\d+[.)])(?:\ |$) | [>|<=] | ``` | ~~~"
"""At the start of a line, these would begin a list, a heading or another block."""
_PIECE = re.compile(rf"""{_UNBROKEN} | {_LABEL} | (?P<end>[.?!][*_")]*)\ (?!{_BLOCK}) | "[^"]*"(?!\ )""", re.VERBOSE)


def pages() -> list[Path]:
    """Every Markdown page of the repository."""
    below = [page for folder in ("docs", "bench", "deploy", "tests") for page in (ROOT / folder).rglob("*.md")]
    return sorted([*ROOT.glob("*.md"), *below])


def sentences(paragraph: str) -> list[str]:
    """The sentences of a paragraph, wherever its lines were broken."""
    text = " ".join(line.strip() for line in paragraph.splitlines())
    return _PIECE.sub(lambda piece: piece["end"] + "\n" if piece["end"] else piece[0], text).splitlines()


def formatted(page: str) -> str:
    """The page with one sentence a line. Headings, tables, code and paragraphs with hard breaks stay as they are."""
    lines = page.split("\n")
    tokens = MARKDOWN.parse(page)
    for opening, inline in reversed(list(pairwise(tokens))):
        if opening.type != "paragraph_open" or any(child.type == "hardbreak" for child in inline.children or ()):
            continue
        assert opening.map is not None
        first, end = opening.map
        marker = lines[first][: lines[first].rindex(inline.content.split("\n")[0].strip())]
        indent = re.sub(r"[^>]", " ", marker)
        lines[first:end] = [marker + f"\n{indent}".join(sentences(inline.content))]
    return "\n".join(lines)


def rendered(page: str) -> str:
    """The page as HTML, in which a line break counts as a blank."""
    return " ".join(MARKDOWN.render(page).split())


def main(names: list[str]) -> None:
    for page in [Path(name) for name in names] or pages():
        before = page.read_text(encoding="utf-8")
        after = formatted(before)
        if rendered(after) != rendered(before):
            sys.exit(f"{page} would render differently, so it was left as it is")
        if after != before:
            page.write_text(after, encoding="utf-8")
            print(f"reformatted {page}")


if __name__ == "__main__":
    main(sys.argv[1:])
