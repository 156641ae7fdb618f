"""The code that the manual prints, for tests that type it."""

from __future__ import annotations

import re

from tests.paths import ROOT


def blocks(page: str, language: str, section: str = "") -> list[str]:
    """A page's blocks of code in a language; with `section`, those from that heading up to the next one."""
    text = (ROOT / "docs" / page).read_text(encoding="utf-8")
    if section:
        text = re.split(r"^##+ ", text.partition(f"# {section}\n")[2], flags=re.MULTILINE)[0]
    found = re.findall(rf"^```{language}\n(.*?)^```", text, re.DOTALL | re.MULTILINE)
    assert found, f"{page} has no such code"
    return found
