"""The pages have one sentence a line, so that a diff shows what changed."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

from docs.site import sentences
from tests.paths import ROOT

CHARACTERS_MAX = 320
"""Of a line, without the targets of its links."""
PAGES = sentences.pages()


@pytest.mark.parametrize("page", PAGES, ids=lambda page: page.relative_to(ROOT).as_posix())
def test_a_page_has_one_sentence_a_line(page: Path) -> None:
    text = page.read_text(encoding="utf-8")
    assert text == sentences.formatted(text), "run `python -m docs.site.sentences`"


@pytest.mark.parametrize("page", PAGES, ids=lambda page: page.relative_to(ROOT).as_posix())
def test_no_sentence_or_row_is_too_long_to_review(page: Path) -> None:
    lines = re.sub(r"\]\([^)]*\)", "]", page.read_text(encoding="utf-8")).splitlines()
    assert [line for line in lines if len(line) > CHARACTERS_MAX] == [], "divide it, or move a part below the table"


@pytest.mark.parametrize(
    ("before", "after"),
    [
        ("One. Two\nlines? psql says so.", "One.\nTwo lines?\npsql says so."),
        ("- One. Two.\n  - Three. Four.", "- One.\n  Two.\n  - Three.\n    Four."),
        ("10. One. Two.", "10. One.\n    Two."),
        ("> One. Two.", "> One.\n> Two."),
        ("**R1. A rule.** It holds (always.) `Code` follows.", "**R1. A rule.**\nIt holds (always.)\n`Code` follows."),
        ('It says "no." Then it ends.', 'It says "no."\nThen it ends.'),
        ('It says "no". Then "yes". It ends.', 'It says "no".\nThen "yes".\nIt ends.'),
    ],
)
def test_lines_end_where_sentences_end(before: str, after: str) -> None:
    assert sentences.formatted(before) == after
    assert sentences.formatted(after) == after
    assert sentences.rendered(after) == sentences.rendered(before)


@pytest.mark.parametrize(
    "text",
    [
        "Run `pip install . --quiet` or ``a`. b`` with 0.5 s.",
        "See [one. Two](page.md), e.g. for ALTER ... TYPE.",
        'It says "Stop. Wait" and ends.',
        "It ends. 1) This would begin a list.",
        "It ends. - So would this.",
        "A hard break. It stays.\\\nHere.",
        "# One. Two",
        "| One. Two. |\n|---|\n| Three. Four. |",
        "```\nOne. Two.\n```",
        "<!-- One. Two. -->",
    ],
)
def test_other_full_stops_end_no_line(text: str) -> None:
    assert sentences.formatted(text) == text


def test_the_command_rewrites_the_pages_that_it_is_given(tmp_path: Path) -> None:
    page = tmp_path / "page.md"
    page.write_text("One. Two.\n", encoding="utf-8")
    sentences.main([str(page)])
    assert page.read_text(encoding="utf-8") == "One.\nTwo.\n"
