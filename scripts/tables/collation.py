"""Writes the table of `sql.types.collation.weights`, and the list of the locales that it serves.

    python -m scripts.tables.collation FOLDER

It asks this system's GNU C library, and needs the locale en_US.UTF-8 and the sources of all locales (Debian: locales).
The files are named after the library's version. Indexes hold their bytes, so a table that has been released is never
written again.
"""

from __future__ import annotations

import gzip
import locale
import platform
import re
import sys
from collections.abc import Iterator
from itertools import groupby, product
from pathlib import Path
from typing import Final

from shardforge.sql.types.collation.weights import BACKWARD, CONTRACTIONS, FORWARD, LEAST, SIGN, SKIPPED, UNLISTED

SOURCES: Final = Path("/usr/share/i18n/locales")
_BYTES: Final = range(LEAST[0], SKIPPED[0])


def weights_of(element: str) -> list[str]:
    """The library's weights of a character or contraction, at each of the four levels."""
    if element == "\0":  # the library cannot be asked for it
        return ["", "", "", "\0"]
    levels = [*locale.strxfrm(element).split("\1", 3), "", "", ""]
    return [*levels[:3], levels[3][1:]]  # the last level begins with the element's position


def kind_of(element: str) -> str:
    """How the accents of an element count. Two accents around it change places if it counts backwards, as they do."""
    if element != "\0" and weights_of(f"\u0301{element}\u0300")[1].startswith(weights_of("\u0301")[1]):
        return FORWARD
    return BACKWARD if weights_of(element)[1] else SIGN


def contractions() -> list[str]:
    """The sequences of characters that have weights as a whole."""
    source = (SOURCES / "iso14651_t1_common").read_text("utf-8")
    spelled = re.findall(r'^collating-element \S+ from "(.+?)"', source, re.MULTILINE)
    return sorted("".join(chr(int(code, 16)) for code in re.findall(r"<U(\w+)>", one)) for one in spelled)


def codes(weights: set[str], short: set[str]) -> dict[str, bytes]:
    """Bytes in the order of the weights, of which none begins another. The `short` weights get a single byte."""
    runs = [(is_short, list(run)) for is_short, run in groupby(sorted(weights), short.__contains__)]
    for most in range(3):
        groups: list[list[str]] = []
        for is_short, run in runs:
            size = 1 if is_short else len(_BYTES) ** most
            groups += [run[at : at + size] for at in range(0, len(run), size)]
        if len(groups) <= len(_BYTES):
            return dict(pair for first, group in zip(_BYTES, groups, strict=False) for pair in _coded(first, group))
    raise SystemExit("A level has too many weights.")


def _coded(first: int, group: list[str]) -> Iterator[tuple[str, bytes]]:
    more = next(count for count in range(3) if len(group) <= len(_BYTES) ** count)
    return zip(group, map(bytes, product([first], *[_BYTES] * more)), strict=False)


def table() -> Iterator[str]:
    """The lines of the table."""
    joined = dict(zip(CONTRACTIONS, contractions(), strict=False))
    unlisted = weights_of(chr(UNLISTED))
    listed = {UNLISTED: unlisted} | {code: weights_of(element) for code, element in joined.items()}
    for code in range(UNLISTED):
        if code not in CONTRACTIONS and (found := weights_of(chr(code))) != unlisted:
            listed[code] = found
    coded = [
        codes(
            {weight for found in listed.values() for weight in found[level]},
            {weight for code in (*range(128), UNLISTED) for weight in listed[code][level]},
        )
        for level in range(4)
    ]
    for code, found in sorted(listed.items()):
        *first, last = (b"".join(known[one] for one in level) for level, known in zip(found, coded, strict=True))
        fields = (*first, last or SKIPPED, kind_of(joined.get(code, chr(code))).encode(), joined.get(code, "").encode())
        yield "\t".join([f"{code:06x}", *(field.hex() for field in fields)])


def rules_of(name: str) -> list[str]:
    """The lines that define a locale's order. Where it only copies another's, they are that one's."""
    source = (SOURCES / name).read_text("utf-8")
    section = re.search(r"^LC_COLLATE$(.*?)^END LC_COLLATE", source, re.MULTILINE | re.DOTALL)
    lines = [rule for line in (section[1] if section else "").splitlines() if (rule := line.split("%")[0].strip())]
    return rules_of(lines[0].split('"')[1]) if len(lines) == 1 and lines[0].startswith("copy") else lines


def main(folder: Path) -> None:
    """Write both files."""
    locale.setlocale(locale.LC_COLLATE, "en_US.UTF-8")
    name = "-".join(platform.libc_ver())
    (folder / f"{name}.tsv.gz").write_bytes(gzip.compress("\n".join(table()).encode(), mtime=0))
    names = sorted(path.name for path in SOURCES.iterdir() if re.fullmatch(r"[a-z]{2,3}_[A-Z]{2}", path.name))
    usual = rules_of("en_US")
    (folder / f"{name}.locales").write_text("".join(f"{one}\n" for one in names if rules_of(one) == usual), "ascii")


if __name__ == "__main__":
    main(Path(sys.argv[1]))
