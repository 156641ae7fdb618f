"""PostgreSQL 15's own pg_type, pg_proc, pg_operator, pg_cast, pg_aggregate and operator families, as typed rows.

The rows of extensions are here too, under fixed oids (`EXTENSION_OIDS`). A look-up by name is told which extensions
count, and a look-up by oid finds every row.

The functions that PostgreSQL 16 to 18 added are the source `NEWER`. They lie in pg_catalog, but a name means one of
them only if it means nothing else. So a program for 15 keeps its own `uuidv7`.

`handler_proc.tsv` has the functions of extensions that other catalog tables name, but that SQL cannot call.

The programs in `scripts/tables` of the repository wrote the other TSV files beside this module. Each file is read on
first use, and a row is parsed only when it is looked up. Fields have PostgreSQL's column names. The data says what
exists in PostgreSQL, not what is implemented here.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterator
from functools import cache
from importlib.resources import files
from typing import Final, NamedTuple

from shardforge.scheduler.yielding import each
from shardforge.sql.pgdata.ctypes import ctype_of
from shardforge.sql.pgdata.ctypes import without_ctype as without_ctype

EXTENSION_OIDS: Final = range(14000, 16384)
LATER_VECTOR_OIDS: Final = range(16100, 16250)
"""What pgvector has added after 0.5.1. A call means such a function only if it can mean no other."""
UNLISTED_OIDS: Final = range(9980, 10000)
"""Functions that no name finds and no catalog table shows. PostgreSQL's releases leave these oids free."""
TO_OID, FROM_OID = UNLISTED_OIDS[:2]
"""The casts between `integer` and `oid`. PostgreSQL needs no function for them, as its values are 32 bits."""
INFORMATION_OIDS: Final = range(13208, 13220)
"""The functions of the schema `information_schema`, which are a source of their own."""
INFORMATION_SCHEMA: Final = "information_schema"
CORE: Final = frozenset({""})
"""The sources when only built-in objects count. Callers add the names of extensions."""
NEWER: Final = "newer"
"""The source of the functions that PostgreSQL 16 to 18 added."""


class ExtensionRow(NamedTuple):
    """An extension that can be created. `first`: where its oids begin."""

    first: int
    name: str
    version: str
    trusted: bool
    relocatable: bool
    comment: str
    requires: tuple[str, ...] = ()
    """The extensions that it needs."""


class TypeRow(NamedTuple):
    """A row of pg_type; `display` is format_type(oid, NULL). Function columns hold names, '-' for none."""

    oid: int
    typname: str
    display: str
    typlen: int
    typbyval: bool
    typtype: str
    typcategory: str
    typispreferred: bool
    typdelim: str
    typelem: int
    typarray: int
    typinput: str
    typoutput: str
    typreceive: str
    typsend: str
    typmodin: str
    typmodout: str
    typalign: str
    typstorage: str
    typcollation: int
    typsubscript: str


class ProcRow(NamedTuple):
    """A row of pg_proc. `defaults` holds one SQL expression for each of the last pronargdefaults arguments."""

    oid: int
    proname: str
    prosrc: str
    prolang: str
    prokind: str
    """f function, a aggregate, w window."""
    proretset: bool
    proisstrict: bool
    provolatile: str
    """i immutable, s stable, v volatile."""
    provariadic: int
    """Element type of the variadic array argument, or 0."""
    prorettype: int
    proargtypes: tuple[int, ...]
    proallargtypes: tuple[int, ...]
    """The types of all arguments when there are output arguments; else empty."""
    proargmodes: tuple[str, ...]
    proargnames: tuple[str, ...]
    defaults: tuple[str, ...]

    @property
    def pronargs(self) -> int:
        """The number of input arguments."""
        return len(self.proargtypes)

    @property
    def pronargdefaults(self) -> int:
        """The number of trailing arguments that have defaults."""
        return len(self.defaults)


class OperatorRow(NamedTuple):
    """A row of pg_operator: oprkind is b (infix) or l (prefix, oprleft 0); oprcode is a pg_proc oid."""

    oid: int
    oprname: str
    oprkind: str
    oprcanmerge: bool
    oprcanhash: bool
    oprleft: int
    oprright: int
    oprresult: int
    oprcom: int
    oprnegate: int
    oprcode: int


class CastRow(NamedTuple):
    """A row of pg_cast: context i implicit, a assignment, e explicit; method f function, b binary, i by text."""

    oid: int
    castsource: int
    casttarget: int
    castfunc: int
    castcontext: str
    castmethod: str


class AggregateRow(NamedTuple):
    """A row of pg_aggregate: aggkind n normal, o ordered-set, h hypothetical."""

    aggfnoid: int
    aggkind: str
    aggnumdirectargs: int
    aggtransfn: int
    aggfinalfn: int
    aggsortop: int
    aggtranstype: int
    agginitval: str | None
    aggfinalextra: bool = False


class AmopRow(NamedTuple):
    """A row of pg_amop for btree (strategies 1 to 5: < <= = >= >) and hash (1: =)."""

    amoplefttype: int
    amoprighttype: int
    amopstrategy: int
    amopopr: int
    amname: str
    opfname: str


class OpclassRow(NamedTuple):
    """A row of pg_opclass; opcmethod is pg_am's oid."""

    oid: int
    opcmethod: int
    opcname: str
    opcnamespace: int
    opcowner: int
    opcfamily: int
    opcintype: int
    opcdefault: bool
    opckeytype: int
    extension: str = ""
    """The extension that the row belongs to; "" for a built-in one."""


class SettingRow(NamedTuple):
    """A row of pg_settings, without its values. The bounds of a number are in its `unit`."""

    name: str
    vartype: str
    unit: str
    min_val: str
    max_val: str
    enumvals: tuple[str, ...]
    context: str
    category: str
    short_desc: str
    span: str = ""
    """The versions of PostgreSQL that have it, for `releases.versions_in`."""


class ForeignKeyRow(NamedTuple):
    """A reference between two catalog tables."""

    table: str
    columns: tuple[str, ...]
    target: str
    target_columns: tuple[str, ...]
    is_array: bool
    """Whether the last column is an array of references."""
    is_optional: bool
    """Whether 0 stands for no reference."""


def _lines(*tables: str) -> list[str]:
    texts = (files(__name__).joinpath(f"{table}.tsv").read_text("utf-8") for table in tables)
    return [line for text in texts for line in text.splitlines()]


class _Lazy[Row]:
    """Rows by oid (first field) and by name (second field), parsed when looked up and then kept."""

    def __init__(self, parse: Callable[[str], Row], *tables: str) -> None:
        self._parse = parse
        self._line: dict[int, str] = {}
        self._row: dict[int, Row] = {}
        self._named: dict[str, list[int]] = defaultdict(list)
        for line in _lines(*tables):
            oid_text, name, _ = line.split("\t", 2)
            oid = int(oid_text)
            self._line[oid] = line
            self._named[name].append(oid)

    def get(self, oid: int) -> Row | None:
        """The row with this oid."""
        row = self._row.get(oid)
        if row is None:
            line = self._line.get(oid)
            if line is None:
                return None
            row = self._row[oid] = self._parse(line)
        return row

    def named(self, name: str, sources: frozenset[str]) -> tuple[Row, ...]:
        """The rows with this name, by oid."""
        return tuple(
            row for oid in self._named.get(name, ()) if source_of(oid) in sources and (row := self.get(oid)) is not None
        )

    def of(self, source: str) -> Iterator[Row]:
        """The rows of an extension, by oid; "" for PostgreSQL's own."""
        for oid in each(self._line):  # the first time, each is parsed
            row = self.get(oid) if source_of(oid) == source else None
            if row is not None:
                yield row


@cache
def _added() -> dict[int, int]:
    rows = (line.split("\t") for line in _lines("newer_proc", "newer_cast"))
    return {int(f[0]): int(f[-1]) for f in rows}


def is_newer(oid: int) -> bool:
    """Whether PostgreSQL 16, 17 or 18 added the function or cast."""
    return oid in _added()


def exists_in(oid: int, version: int) -> bool:
    """Whether that version of PostgreSQL already has the function or cast."""
    return _added().get(oid, version) <= version


def source_of(oid: int) -> str:
    """The source in which a look-up by name finds the object."""
    return NEWER if is_newer(oid) else extension_of(oid)


@cache
def extensions() -> dict[str, ExtensionRow]:
    """The extensions that can be created, by name."""
    rows = (line.split("\t") for line in _lines("extension"))
    parsed = [
        ExtensionRow(int(f[0]), f[1], f[2], f[3] == "t", f[4] == "t", f[5], tuple(filter(None, f[6].split(","))))
        for f in rows
    ]
    return {row.name: row for row in parsed}


@cache
def icu_locales() -> tuple[str, ...]:
    """The languages by whose order texts can be sorted, in the order of their collations' oids."""
    return tuple(_lines("icu_locale"))


@cache
def unaccented() -> dict[str, str]:
    """The letters that extension unaccent replaces, with what it puts there."""
    rows = (line.partition("\t") for line in _lines("unaccent"))
    return {letter: plain for letter, _, plain in rows}


@cache
def stop_words() -> dict[str, frozenset[str]]:
    """The words that text search leaves out, by language."""
    rows = (line.partition("\t") for line in _lines("stop_words"))
    return {language: frozenset(words.split(" ")) for language, _, words in rows}


def extension_of(oid: int) -> str:
    """The extension that an object with a fixed oid belongs to; "" for PostgreSQL's own."""
    if oid in INFORMATION_OIDS:
        return INFORMATION_SCHEMA
    return _extension_of(oid) if oid in EXTENSION_OIDS else ""


@cache
def _extension_of(oid: int) -> str:
    if oid in LATER_VECTOR_OIDS:
        return "vector"
    return max(row for row in extensions().values() if row.first <= oid).name


def _oids(text: str) -> tuple[int, ...]:
    return tuple(map(int, text.split(","))) if text else ()


def _parse_proc(line: str) -> ProcRow:
    f = line.split("\t")
    return ProcRow(
        int(f[0]),
        f[1],
        f[2],
        f[3],
        f[4],
        f[5] == "t",
        f[6] == "t",
        f[7],
        int(f[8]),
        int(f[9]),
        _oids(f[10]),
        _oids(f[11]),
        tuple(f[12].split(",")) if f[12] else (),
        tuple(f[13].split("|")) if f[13] else (),
        tuple(f[14].split("|")) if f[14] else (),
    )


def _parse_operator(line: str) -> OperatorRow:
    f = line.split("\t")
    return OperatorRow(
        int(f[0]),
        f[1],
        f[2],
        f[3] == "t",
        f[4] == "t",
        int(f[5]),
        int(f[6]),
        int(f[7]),
        int(f[8]),
        int(f[9]),
        int(f[10]),
    )


def _parse_type(line: str) -> TypeRow:
    f = line.split("\t")
    return TypeRow(
        int(f[0]),
        f[1],
        f[2],
        int(f[3]),
        f[4] == "t",
        f[5],
        f[6],
        f[7] == "t",
        f[8],
        int(f[9]),
        int(f[10]),
        f[11],
        f[12],
        f[13],
        f[14],
        f[15],
        f[16],
        f[17],
        f[18],
        int(f[19]),
        f[20],
    )


@cache
def _procs() -> _Lazy[ProcRow]:
    return _Lazy(_parse_proc, "pg_proc", "newer_proc", "extension_proc", "handler_proc")


@cache
def _operators() -> _Lazy[OperatorRow]:
    return _Lazy(_parse_operator, "pg_operator", "extension_operator")


def procs(source: str = "") -> Iterator[ProcRow]:
    """Every function of PostgreSQL itself, or of an extension, by oid."""
    return _procs().of(source)


def proc_by_oid(oid: int) -> ProcRow | None:
    """The function with this oid."""
    if oid < 0:
        return _ctype_variant(oid)
    return _procs().get(oid) or (_unlisted().get(oid) if oid in UNLISTED_OIDS else None)


@cache
def _ctype_variant(oid: int) -> ProcRow | None:
    row, ctype = _procs().get(without_ctype(oid)), ctype_of(oid)
    return row and row._replace(oid=oid, proname=f"{row.proname}_{ctype}", prosrc=f"{row.prosrc}_{ctype}")


@cache
def _unlisted() -> dict[int, ProcRow]:
    changed = [row for row in map(proc_by_oid, variants_of_18()) if row is not None]
    rows = [row._replace(oid=variants_of_18()[row.oid], prosrc=f"{row.prosrc}_18") for row in changed]
    for oid, name, source, target in ((TO_OID, "oid", 23, 26), (FROM_OID, "int4", 26, 23)):
        rows.append(
            ProcRow(
                oid, name, f"wrap_to_{name}", "internal", "f", False, True, "i", 0, target, (source,), (), (), (), ()
            )
        )
    return {row.oid: row for row in rows}


@cache
def variants_of_18() -> dict[int, int]:
    """The functions to which PostgreSQL 18 gives other answers, each with the oid of that variant."""
    rows = [row for name in ("extract", "date_part") for row in procs_named(name) if row.proargtypes[1:] == (1186,)]
    for name in ("bool", "numeric", "int2", "int4", "int8", "float4", "float8"):
        rows += [row for row in procs_named(name) if row.prosrc == f"jsonb_{name}"]
    return {row.oid: oid for oid, row in enumerate(rows, start=FROM_OID + 1)}


def procs_named(name: str, sources: frozenset[str] = CORE) -> tuple[ProcRow, ...]:
    """The functions with this name; empty when there is none."""
    return _procs().named(name, sources)


def newer_procs_named(name: str) -> tuple[ProcRow, ...]:
    """The functions with this name that PostgreSQL 16 to 18 added. Callers look here last."""
    return procs_named(name, frozenset({NEWER}))


def newer_procs_in(version: int) -> Iterator[ProcRow]:
    """The newer functions that the catalogs of a version list. One that only got names for its parameters is not."""
    for row in procs(NEWER):
        if exists_in(row.oid, version) and all(old.proargtypes != row.proargtypes for old in procs_named(row.proname)):
            yield row


def operators(source: str = "") -> Iterator[OperatorRow]:
    """Every operator of PostgreSQL itself, or of an extension, by oid."""
    return _operators().of(source)


def operator_by_oid(oid: int) -> OperatorRow | None:
    """The operator with this oid."""
    return _operators().get(oid)


def operators_named(name: str, sources: frozenset[str] = CORE) -> tuple[OperatorRow, ...]:
    """The operators with this name, infix and prefix."""
    return _operators().named(name, sources)


@cache
def types() -> tuple[TypeRow, ...]:
    """Every base, pseudo, range and array type of PostgreSQL itself, by oid."""
    return tuple(map(_parse_type, _lines("pg_type")))


@cache
def extension_types() -> tuple[TypeRow, ...]:
    """The types of extensions."""
    return tuple(map(_parse_type, _lines("extension_type")))


@cache
def casts() -> dict[tuple[int, int], CastRow]:
    """Every cast, by (source, target)."""
    rows = (line.split("\t") for line in _lines("pg_cast", "newer_cast", "extension_cast"))
    parsed = (CastRow(int(f[0]), int(f[1]), int(f[2]), int(f[3]), f[4], f[5]) for f in rows)
    return {(row.castsource, row.casttarget): row for row in parsed}


@cache
def aggregates() -> dict[int, AggregateRow]:
    """Every aggregate, by pg_proc oid."""
    rows = (line.split("\t") for line in _lines("pg_aggregate", "newer_aggregate", "extension_aggregate"))
    parsed = (
        AggregateRow(int(f[0]), f[1], int(f[2]), int(f[3]), int(f[4]), int(f[5]), int(f[6]), f[7] or None) for f in rows
    )
    return {row.aggfnoid: row for row in parsed}


@cache
def amops() -> tuple[AmopRow, ...]:
    """Every member of a btree or hash operator family."""
    rows = (line.split("\t") for line in _lines("pg_amop", "extension_amop"))
    return tuple(AmopRow(int(f[0]), int(f[1]), int(f[2]), int(f[3]), f[4], f[5]) for f in rows)


@cache
def opclasses() -> tuple[OpclassRow, ...]:
    """Every operator class."""
    rows = (line.split("\t") for line in _lines("pg_opclass", "extension_opclass"))
    return tuple(
        OpclassRow(
            int(f[0]), int(f[1]), f[2], int(f[3]), int(f[4]), int(f[5]), int(f[6]), f[7] == "t", int(f[8]), *f[9:]
        )
        for f in rows
    )


@cache
def opfamilies() -> tuple[tuple[int, int, str], ...]:
    """The oid, the access method and the name of each built-in operator family."""
    rows = (line.split("\t") for line in _lines("pg_opfamily"))
    return tuple((int(f[0]), int(f[1]), f[2]) for f in rows)


@cache
def btree_operators() -> dict[tuple[int, int, int], int]:
    """(left type, right type, strategy) -> operator oid, over the default btree families."""
    return {
        (row.amoplefttype, row.amoprighttype, row.amopstrategy): row.amopopr for row in amops() if row.amname == "btree"
    }


@cache
def keywords() -> tuple[tuple[str, str, bool, str, str], ...]:
    """Every keyword: word, category (U, C, T or R), whether it can be a bare label, and both in words."""
    rows = (line.split("\t") for line in _lines("keywords"))
    return tuple((f[0], f[1], f[2] == "t", f[3], f[4]) for f in rows)


@cache
def settings() -> dict[str, SettingRow]:
    """Every run-time parameter, by its name in lower case. A row with a span replaces that of PostgreSQL 15."""
    rows = (line.split("\t") for line in _lines("pg_settings") + _lines("versioned_settings"))
    return {
        f[0].lower(): SettingRow(f[0], f[1], f[2], f[3], f[4], tuple(filter(None, f[5].split(","))), *f[6:])
        for f in rows
    }


@cache
def setting_flags() -> dict[str, tuple[str, ...]]:
    """The flags of the parameters of PostgreSQL 15 that have any, by their names in lower case."""
    rows = (line.partition("\t") for line in _lines("setting_flags"))
    return {name: tuple(flags.split(",")) for name, _, flags in rows}


@cache
def foreign_keys() -> tuple[ForeignKeyRow, ...]:
    """The references between catalog tables."""
    rows = (line.split("\t") for line in _lines("foreign_keys"))
    return tuple(
        ForeignKeyRow(f[0], tuple(f[1].split(",")), f[2], tuple(f[3].split(",")), f[4] == "t", f[5] == "t")
        for f in rows
    )
