"""Records which messages of our 0A000 errors are PostgreSQL's, by searching its programs for them.

    python -m tests.golden.refusals.record /usr/lib/postgresql/15/{bin/postgres,lib/plpgsql.so}

A message that is already recorded stays while the source has it, because it may come from another version.
"""

from __future__ import annotations

import re
import sys
from pathlib import Path

from tests.golden.refusals.sites import sites

RECORDED = Path(__file__).with_name("postgresql.txt")


def recorded() -> set[str]:
    """The messages that were found in PostgreSQL."""
    return set(RECORDED.read_text(encoding="utf-8").splitlines())


def main() -> None:
    """Rewrite the file, and print each new message with the string of PostgreSQL's that it matches."""
    programs = b"".join(Path(name).read_bytes() for name in sys.argv[1:])
    strings = b"\n".join(text for text in re.findall(rb"[ -~]{10,}", programs) if b" " in text).decode()
    messages = {site.message for site in sites() if not site.is_own}
    kept = messages & recorded()
    for message in sorted(messages - kept):
        if found := re.search("^" + ".*".join(map(re.escape, message.split("%s"))) + "$", strings, re.MULTILINE):
            print(f"{message}\n    {found[0]}")
            kept.add(message)
    RECORDED.write_text("".join(f"{message}\n" for message in sorted(kept)), encoding="utf-8")


if __name__ == "__main__":
    main()
