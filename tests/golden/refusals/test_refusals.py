"""The manual lists everything that ShardForge refuses with 0A000 and PostgreSQL accepts, and nothing else."""

from __future__ import annotations

import re
import tomllib
from fnmatch import fnmatchcase
from pathlib import Path

import pytest

from tests.golden.refusals.record import recorded
from tests.golden.refusals.sites import Site, absent_from_tables, sites
from tests.paths import ROOT

pytestmark = pytest.mark.quick

LISTED = tomllib.loads(Path(__file__).with_name("listed.toml").read_text(encoding="utf-8"))
PAGES: dict[str, dict[str, list[str]]] = LISTED["pages"]
NAMES = {name for table in (*PAGES.values(), LISTED["not_missing"]) for names in table.values() for name in names}
LISTS = [
    ("reference/sql.md", "What is missing"),
    ("reference/privileges.md", "What is missing"),
    ("reference/routines.md", "What is missing"),
    ("reference/collations.md", "What is refused"),
]


@pytest.fixture(scope="module")
def refusals() -> list[Site]:
    return [*sites(), *(Site(name, "a table", is_own=True) for name in sorted(absent_from_tables()))]


def matches(refusal: Site, name: str) -> bool:
    return fnmatchcase(refusal.message, name) if re.match(r"[a-z]+:\S", name) else refusal.message == name


def text_of(page: str) -> str:
    return (ROOT / "docs" / page).read_text(encoding="utf-8")


def section_of(page: str, heading: str) -> str:
    return text_of(page).partition(f"\n## {heading}\n")[2].partition("\n## ")[0]


def entries_of(section: str) -> list[str]:
    """The items of a list, and the parts of the last cell in each row of a table."""
    cells = re.findall(r"^\| .*? \| (.*) \|$", section, re.MULTILINE)[1:]
    return [
        *re.findall(r"^(?:- |  )(.*)", section, re.MULTILINE),
        *(part for cell in cells for part in cell.split("; ")),
    ]


def test_every_refusal_is_listed_or_is_postgresqls(refusals: list[Site]) -> None:
    postgresqls = recorded()
    unknown = [
        f"{one.location}: {one.message}"
        for one in refusals
        if (one.is_own or one.message not in postgresqls) and not any(matches(one, name) for name in NAMES)
    ]
    assert unknown == [], "see Refusals in CONTRIBUTING.md"


def test_everything_listed_is_still_refused(refusals: list[Site]) -> None:
    gone = [name for name in sorted(NAMES) if not any(matches(one, name) for one in refusals)]
    assert gone == [], "remove these from listed.toml and from the manual"


def test_the_manual_has_the_words_for_each_refusal() -> None:
    assert [(page, words) for page in PAGES for words in PAGES[page] if words not in text_of(page)] == []


@pytest.mark.parametrize(("page", "heading"), LISTS)
def test_every_entry_of_the_manual_has_a_refusal(page: str, heading: str) -> None:
    entries = entries_of(section_of(page, heading))
    assert entries
    described = [words for words, names in PAGES[page].items() if names]
    assert [entry for entry in entries if not any(words in entry for words in described)] == []


def test_the_main_list_leads_to_all_other_pages() -> None:
    linked = set(re.findall(r"([\w-]+\.md)", section_of(*LISTS[0])))
    assert linked == {Path(page).name for page in PAGES} - {"sql.md"}
