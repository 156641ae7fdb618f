"""The form of the changelog: dates, five highlights, wrong results, what a user must do, and nothing else."""

from __future__ import annotations

import re
from datetime import date

import pytest

from tests.paths import ROOT

HEADINGS = ["Highlights", "Wrong results and lost data", "What you must do"]
HIGHLIGHTS = 5
BYTES_MAX = 27_000
UNRELEASED = "not released yet"
CHANGELOG = ROOT / "CHANGELOG.md"
RELEASES = re.split(r"^## ", CHANGELOG.read_text(encoding="utf-8"), flags=re.MULTILINE)[1:]


def title_of(release: str) -> tuple[str, str]:
    """The version of a release, and its date."""
    title = re.match(rf"(\d+\.\d+\.\d+) \((\d{{4}}-\d\d-\d\d|{UNRELEASED})\)\n", release)
    assert title, f"write `## VERSION (YYYY-MM-DD)`, not {release.splitlines()[0]!r}"
    return title[1], title[2]


def test_releases_have_dates_and_the_newest_comes_first() -> None:
    titles = [title_of(release) for release in RELEASES]
    versions = [tuple(map(int, version.split("."))) for version, _ in titles]
    assert versions == sorted(set(versions), reverse=True)
    released = titles[1:] if titles[0][1] == UNRELEASED else titles
    days = [date.fromisoformat(day) for _, day in released]
    assert days == sorted(days, reverse=True)


@pytest.mark.parametrize("release", RELEASES, ids=lambda release: release.split()[0])
def test_a_release_begins_with_five_highlights(release: str) -> None:
    sections = [section.partition("\n") for section in re.split(r"^### ", release, flags=re.MULTILINE)[1:]]
    headings = [heading for heading, _, _ in sections]
    assert headings == [heading for heading in HEADINGS if heading in headings or heading == "Highlights"]
    highlights = len(re.findall(r"^- ", sections[0][2], re.MULTILINE))
    fewest = 1 if title_of(release)[1] == UNRELEASED else HIGHLIGHTS
    assert fewest <= highlights <= HIGHLIGHTS


def test_it_stays_short() -> None:
    assert CHANGELOG.stat().st_size < BYTES_MAX, "shorten the oldest releases, and leave other changes to git"
