"""The differences that docs/reference/sql.md names. The search counts each kind, and reports all others."""

from __future__ import annotations

import re
from typing import NamedTuple

from tests.combinations.definitions.report import Difference

EXPRESSIONS = "when|when-rows|default|check|generated|index|predicate|domain|argument|partition-key|publication"
"""The kinds that are stored as the expressions of tables are."""


class Known(NamedTuple):
    """Patterns for the beginnings of a difference's fields, and one for any place of its script."""

    aspect: str = ""
    kind: str = ""
    theirs: str = ""
    ours: str = ""
    script: str = ""


KNOWN = {
    "a later field of a ROW is printed with its type": Known(
        "print", f"({EXPRESSIONS})$", r".*ROW\(.*, NULL\)", r".*ROW\(.*, NULL::", "ADD (ATTRIBUTE|COLUMN)"
    ),
    "a type in a composite type is not dropped": Known("DDL", "", "DROP TYPE", "ERROR 2BP01", "CREATE TYPE diary"),
    "an attribute in an expression is not changed": Known(
        "DDL",
        ours=r"ERROR 0A000 (dropping attribute|cannot change the meaning|altering \w+ \S+ while (trigger|domain))",
    ),
    "a partition key over the whole row keeps all columns": Known(
        "DDL", "partition-key", "ALTER", "ERROR 42P16", r"PARTITION BY [^;]*_table(?![.\w])"
    ),
    "and it is printed with them": Known("print", "partition-key", r".*_table\.\*", r".*ROW\("),
    "VALUE in an IN list counts as a column": Known(
        "print", "domain", r".* ANY \(ARRAY\[", r".* OR ", r"IN \([^)]*VALUE"
    ),
    "an invalid definition gets another error": Known("refusal", ours="ERROR (0A|42)"),
    "regrole is accepted": Known("refusal", theirs="ERROR 0A000 constant of the type regrole"),
    "a row filter is judged otherwise": Known("refusal|creation", "publication", ours="CREATE|ERROR 0A000"),
    "a feature is missing": Known(
        "creation|DDL", ours=r"ERROR 0A000 (\S+ ANY is not|a unique index over an expression)"
    ),
    "PostgreSQL itself fails": Known(
        theirs=r"ERROR (XX000|42804 (table row type and query-specified|attribute \d+ of type \S+ has wrong type))"
    ),
    # It reads the printed expression again, before the dump has made the cast or after the cast was dropped.
    "PostgreSQL has lost a cast": Known("DDL|restore", theirs="ERROR 42846 cannot cast", ours="ALTER|CREATE"),
}


def known_as(difference: Difference) -> str | None:
    fields = (difference.aspect, difference.kind, difference.theirs, difference.ours)
    for name, known in KNOWN.items():
        if all(map(re.match, known, fields)) and re.search(known.script, "\n".join(difference.statements)):
            return name
    return None
