"""Writes the tables of extensions from a PostgreSQL 15 server that has them, into an empty database of it.

    EXTENSIONS_DSN="host=... dbname=scratch" python -m scripts.tables.extensions

The files have the columns of those that `catalogs.sql` writes. Objects get oids that are the same everywhere: each
extension has a range of its own in `extension.tsv`, in which they are numbered in the order in which it creates them.
What only GiST, GIN and event triggers call is left out. So are domains: functions have the type below.
The server must have pgvector 0.5.1, and preload pgaudit. Run `vector` afterwards.
"""

from __future__ import annotations

import os
import re
from pathlib import Path
from typing import Any, Final

import psycopg

from shardforge.sql import pgdata

FOLDER: Final = Path(pgdata.__file__).parent
QUERIES: Final = Path(__file__).with_name("catalogs.sql")
FIRST: Final = {
    "citext": 14000,
    "hstore": 14300,
    "ltree": 14600,
    "pg_trgm": 14900,
    "pgcrypto": 15100,
    "uuid-ossp": 15300,
    "unaccent": 15400,
    "fuzzystrmatch": 15450,
    "btree_gin": 15500,
    "btree_gist": 15510,
    "cube": 15600,
    "earthdistance": 15700,
    "tablefunc": 15750,
    "moddatetime": 15770,
    "vector": 15780,
    "pg_stat_statements": 15900,
    "bloom": 15950,
    "intarray": 15200,
    "tsm_system_rows": 15290,
    "pgaudit": 15940,
}
METHODS: Final = {"ivfflat": 15890, "hnsw": 15891, "bloom": 15892}
"""Access methods of extensions."""
FIRST_CLASS: Final = 16000
L1_OPERATOR: Final = "15889\t<+>\tb\tf\tf\t15780\t15780\t701\t15889\t0\t15789"
L1_CLASS: Final = "15891\tvector_l1_ops\t0\t10\t0\t15780\tf\t0\tvector"
"""These two came with pgvector 0.7. They are added to 0.5.1, whose objects keep their oids."""
MEMBERS: Final = """
SELECT d.objid FROM pg_depend d JOIN pg_extension e ON d.refobjid = e.oid AND d.refclassid = 'pg_extension'::regclass
WHERE d.deptype = 'e' AND e.extname = %s AND d.classid IN (
    'pg_type'::regclass, 'pg_proc'::regclass, 'pg_operator'::regclass, 'pg_cast'::regclass)
AND (d.classid <> 'pg_proc'::regclass OR d.objid IN (
    SELECT oid FROM pg_proc WHERE prorettype NOT IN (2281, 3838) AND NOT 2281 = ANY (proargtypes)
    AND proname !~ '^gbt|^crosstab[2-4]$'))
AND (d.classid <> 'pg_type'::regclass OR d.objid NOT IN (
    SELECT oid FROM pg_type WHERE typname ~ '^gbt' OR typtype IN ('c', 'd')))
UNION SELECT t.typarray FROM pg_depend d JOIN pg_extension e ON d.refobjid = e.oid JOIN pg_type t ON t.oid = d.objid
WHERE d.deptype = 'e' AND e.extname = %s AND d.classid = 'pg_type'::regclass AND t.typname !~ '^gbt'
AND t.typtype NOT IN ('c', 'd')
ORDER BY 1
"""


def table_queries() -> dict[str, tuple[str, tuple[int, ...]]]:
    """File -> (its query as `catalogs.sql` has it, over the objects in `members`; the columns that hold oids)."""
    text = QUERIES.read_text("utf-8")
    queries = dict(part.split(".tsv\n", 1) for part in text.split("\\o ")[1:] if ".tsv\n" in part)
    oids = {
        "pg_type": (0, 9, 10),
        "pg_proc": (0, 8, 9, 10, 11),
        "pg_operator": (0, 5, 6, 7, 8, 9, 10),
        "pg_cast": (0, 1, 2, 3),
        "pg_aggregate": (0, 3, 4, 5, 6),
        "pg_amop": (0, 1, 3),
    }
    found = {}
    for name, columns in oids.items():
        key = "aggfnoid" if name == "pg_aggregate" else "amopopr" if name == "pg_amop" else "p.oid"
        select = re.split(r"\s(?:WHERE (?:p\.)?oid|WHERE a\.amname|ORDER BY 1)", queries[name])[0]
        if name in ("pg_type", "pg_operator", "pg_cast"):
            key = "oid"
        extra = " AND a.amname IN ('btree', 'hash')" if name == "pg_amop" else ""
        found[name] = (f"{select} WHERE {key} = ANY (%s){extra} ORDER BY {key}", columns)
    return found


def field_text(value: Any) -> str:
    """A value as the files have it."""
    return "" if value is None else ("t" if value else "f") if isinstance(value, bool) else str(value)


def numbered(text: str, numbers: dict[int, int]) -> str:
    """A list of the server's oids, with ours in their places."""
    return ",".join(str(numbers.get(int(oid), int(oid))) for oid in text.split(",")) if text else ""


def main() -> None:
    """Write the files."""
    numbers: dict[int, int] = {}
    lines = []
    with psycopg.connect(os.environ["EXTENSIONS_DSN"], autocommit=True) as connection:
        for name, first in FIRST.items():
            connection.execute(f'CREATE EXTENSION "{name}"')
            members = [row[0] for row in connection.execute(MEMBERS, (name, name))]
            numbers.update({oid: first + number for number, oid in enumerate(members)})
            [about] = connection.execute(
                "SELECT x.default_version, v.trusted, v.relocatable, x.comment, array_to_string(v.requires, ',')"
                " FROM pg_available_extensions x"
                " JOIN pg_available_extension_versions v ON v.name = x.name AND v.version = x.default_version"
                " WHERE x.name = %s",
                (name,),
            ).fetchall()
            lines.append("\t".join(map(field_text, (first, name, *about))))
        (FOLDER / "extension.tsv").write_text("\n".join(lines) + "\n", "utf-8")
        domains = connection.execute("SELECT oid, typbasetype FROM pg_type WHERE typtype = 'd'")
        shown = numbers | {domain: numbers[base] for domain, base in domains if base in numbers}
        for table, (query, oids) in table_queries().items():
            lines = []
            for row in connection.execute(query, (list(numbers),)):
                fields = [field_text(value) for value in row]
                for at in oids:
                    fields[at] = numbered(fields[at], shown)
                lines.append("\t".join(fields))
            if table == "pg_operator":
                lines.append(L1_OPERATOR)
            (FOLDER / f"extension_{table[3:]}.tsv").write_text("\n".join(lines) + "\n", "utf-8")
        _write_classes(connection, numbers)
        _write_accents(connection)


def _write_classes(connection: psycopg.Connection[Any], numbers: dict[int, int]) -> None:
    """Operator classes have a range of their own; the last field is their extension."""
    methods = " ".join(f"WHEN '{name}' THEN {oid}" for name, oid in METHODS.items())
    rows = connection.execute(
        f"SELECT 0, CASE amname {methods} ELSE opcmethod END, opcname, 0, 10, 0, opcintype, opcdefault,"
        " CASE extname WHEN 'btree_gist' THEN 0 ELSE opckeytype END, extname"
        " FROM pg_opclass c JOIN pg_am a ON a.oid = opcmethod"
        " JOIN pg_depend d ON d.classid = 'pg_opclass'::regclass AND d.objid = c.oid AND d.deptype = 'e'"
        " JOIN pg_extension e ON e.oid = d.refobjid WHERE amname IN ('btree', 'hash', 'gin')"
        " OR amname IN ('gist', 'ivfflat', 'hnsw', 'bloom')"
        " ORDER BY extname = 'intarray', extname = 'bloom', extname = 'vector', extname = 'cube',"
        " extname = 'btree_gist', c.oid"
    )
    lines = []
    for number, row in enumerate(rows, FIRST_CLASS):
        fields = [str(number), *map(field_text, row[1:])]
        for at in (6, 8):
            fields[at] = numbered(fields[at], numbers)
        lines.append("\t".join(fields))
    lines.append(f"{FIRST_CLASS + len(lines)}\t{L1_CLASS}")
    (FOLDER / "extension_opclass.tsv").write_text("\n".join(lines) + "\n", "utf-8")


def _write_accents(connection: psycopg.Connection[Any]) -> None:
    rows = connection.execute(
        "SELECT chr(c), unaccent(chr(c)) FROM generate_series(128, 65535) c"
        " WHERE c NOT BETWEEN 55296 AND 57343 AND unaccent(chr(c)) <> chr(c)"
    )
    (FOLDER / "unaccent.tsv").write_text("".join(f"{letter}\t{plain}\n" for letter, plain in rows), "utf-8")


if __name__ == "__main__":
    main()
