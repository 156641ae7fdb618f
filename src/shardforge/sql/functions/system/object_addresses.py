"""pg_get_object_address, which returns the IDs that identify an object in pg_depend and pg_description.

It queries the tables of pg_catalog, so its results agree with what a client finds there.

Source: PostgreSQL 15, section 9.26.5.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final

from shardforge.errors import QueryError
from shardforge.sql import pgdata
from shardforge.sql.catalog.kinds import EXTENSION, KINDS, PROC
from shardforge.sql.catalog.quoting import quote_identifier, quote_literal
from shardforge.sql.catalog.relations import VirtualTable
from shardforge.sql.functions.context import EvalContext
from shardforge.sql.functions.registry import implements
from shardforge.sql.types import oids
from shardforge.sql.types.registry import input_function
from shardforge.sql.types.values import Array

type Address = tuple[str, int, int]
"""The object's pg_catalog table, its oid, and a column number."""

_NAMED: Final = {kind.word: kind.catalog for kind in KINDS if not kind.field and kind.catalog != PROC}
"""The catalog of each kind that is not part of another object. Unless it is listed below, its name identifies it."""
_OF_RELATION: Final = {
    "policy": ("pg_policy", "polname", "polrelid"),
    "rule": ("pg_rewrite", "rulename", "ev_class"),
    "table constraint": ("pg_constraint", "conname", "conrelid"),
    "trigger": ("pg_trigger", "tgname", "tgrelid"),
}
_RELATIONS: Final = {
    "foreign table": "f",
    "index": "iI",
    "materialized view": "m",
    "sequence": "S",
    "table": "rp",
    "view": "v",
}
_ROUTINES: Final = {"aggregate": "a", "function": "faw", "procedure": "p"}
_COLUMNS: Final = ("table column", "foreign table column", "default value")
_MEMBERS: Final = {"operator of access method": ("amop", "strategy"), "function of access method": ("amproc", "num")}
_UNSUPPORTED: Final = (
    "composite type",
    "toast table",
    *(f"{kind} column" for kind in ("composite type", "index", "materialized view", "sequence", "toast table", "view")),
)
_SQLSTATES: Final = {"database": "3D000", "schema": "3F000"}
_PUBLIC_EQUIVALENTS: Final = {"pg_authid": "pg_roles", "pg_largeobject": "pg_largeobject_metadata"}
"""For catalog tables with restricted access, a relation that has the same oids and that every role can read."""
_DEFAULTS_FOR: Final = {"r": "tables", "S": "sequences", "f": "functions", "T": "types", "n": "schemas"}


@implements("pg_get_object_address", context=True)
def pg_get_object_address(context: EvalContext, kind: str, names: Array, args: Array) -> tuple[int, int, int]:
    """Return an object's class, oid and column. Raises: 22023, or the not-found error for its kind."""
    if kind in _UNSUPPORTED:
        raise QueryError(f'unsupported object type "{kind}"', "22023")
    if None in names.elements or None in args.elements:
        raise QueryError("name or argument lists may not contain nulls", "22023")
    table, oid, column = _Finder(context).address(kind, list(names), list(args))
    return context.catalog.regclass_in(f"pg_catalog.{table}"), oid, column


def _exactly(items: Sequence[str], count: int, what: str = "name") -> Sequence[str]:
    if len(items) != count:
        raise QueryError(f"{what} list length must be exactly {count}", "22023")
    return items


def _at_least(names: Sequence[str], count: int) -> Sequence[str]:
    if len(names) < count:
        raise QueryError(f"name list length must be at least {count}", "22023")
    return names


def _written(names: Sequence[str]) -> str:
    return ".".join(map(quote_identifier, _at_least(names, 1)))


class _Finder:
    def __init__(self, context: EvalContext) -> None:
        self._context, self._catalog = context, context.catalog

    def address(self, kind: str, names: Sequence[str], args: Sequence[str]) -> Address:
        if kind in _RELATIONS:
            return self._relation(kind, names)
        if kind in _COLUMNS:
            return self._column(kind, names)
        if kind in _OF_RELATION:
            return self._of_relation(kind, names)
        if kind in _ROUTINES:
            return self._routine(kind, names, args)
        if kind in _MEMBERS:
            return self._member(kind, _at_least(names, 3), _exactly(args, 2, "argument"))
        if kind == "operator":
            name = ".".join([*map(quote_identifier, _at_least(names, 1)[:-1]), names[-1]])
            return "pg_operator", self._catalog.regoperator_in(f"{name}({','.join(_exactly(args, 2, 'argument'))})"), 0
        if kind == "type":
            return "pg_type", self._catalog.regtype_in(*_exactly(names, 1)), 0
        if kind == "large object":
            oid = input_function(oids.OID, self._context.settings)(*_exactly(names, 1))
            return self._row("pg_largeobject", f"large object {oid}", oid=oid)
        return self._between_two(kind, names, args) or self._named(kind, names)

    def _named(self, kind: str, names: Sequence[str]) -> Address:
        if kind not in _NAMED:
            raise QueryError(f'unrecognized object type "{kind}"', "22023")
        if self._listing(kind)[2]:
            return self._in_schema(kind, names)
        return self._without_schema(kind, *_exactly(_at_least(names, 1), 1))

    def _listing(self, kind: str) -> tuple[str, str, bool]:
        """The catalog table that lists a kind, the prefix of its columns, and whether a schema qualifies the names."""
        table = self._catalog.snapshot.relation_by_id(_NAMED[kind])
        assert isinstance(table, VirtualTable), "every kind has a system catalog"
        columns = [column.name for column in table.columns]
        prefix = next(name for name in columns if name.endswith("name")).removesuffix("name")
        return table.name, prefix, f"{prefix}namespace" in columns and table.id != EXTENSION

    def _values(self, table: str, column: str, filters: dict[str, object]) -> list[Any]:
        tests = " AND ".join(f"{name} = {quote_literal(str(value))}" for name, value in filters.items())
        query = f"SELECT {column} FROM pg_catalog.{_PUBLIC_EQUIVALENTS.get(table, table)} WHERE {tests}"
        return [value for (value,) in self._context.session.routines.query(query)[1]]

    def _row(self, table: str, described: str, sqlstate: str = "42704", /, **wanted: object) -> Address:
        for oid in self._values(table, "oid", wanted):
            return table, oid, 0
        raise QueryError(f"{described} does not exist", sqlstate)

    def _without_schema(self, kind: str, name: str) -> Address:
        table, prefix, _ = self._listing(kind)
        return self._row(table, f'{kind} "{name}"', _SQLSTATES.get(kind, "42704"), **{f"{prefix}name": name})

    def _in_schema(self, kind: str, names: Sequence[str]) -> Address:
        table, prefix, _ = self._listing(kind)
        filters: dict[str, object] = {}
        method = ""
        if kind.startswith("operator"):
            first, *names = _at_least(names, 2)
            filters[f"{prefix}method"] = self._without_schema("access method", first)[1]
            method = f' for access method "{first}"'
        *schemas, filters[f"{prefix}name"] = _at_least(names, 1)
        if len(schemas) > 1:
            raise QueryError(f"improper qualified name (too many dotted names): {'.'.join(names)}", "42601")
        for schema in schemas or self._catalog.current_schemas(True):
            filters[f"{prefix}namespace"] = self._without_schema("schema", schema)[1]
            for oid in self._values(table, "oid", filters):
                return table, oid, 0
        encoding = ' for encoding "UTF8"' if kind == "collation" else ""
        raise QueryError(f'{kind} "{".".join(names)}"{encoding} does not exist{method}', "42704")

    def _relation(self, kind: str, names: Sequence[str]) -> Address:
        oid = self._catalog.regclass_in(_written(names))
        if not any(found in _RELATIONS[kind] for found in self._values("pg_class", "relkind::text", {"oid": oid})):
            raise QueryError(f'"{names[-1]}" is not {"an" if kind == "index" else "a"} {kind}', "42809")
        return "pg_class", oid, 0

    def _column(self, kind: str, names: Sequence[str]) -> Address:
        if len(_at_least(names, 1)) < 2:
            raise QueryError("column name must be qualified", "42601")
        oid, name, relation = self._catalog.regclass_in(_written(names[:-1])), names[-1], ".".join(names[:-1])
        numbers = self._values("pg_attribute", "attnum", {"attrelid": oid, "attname": name})
        described = f'column "{name}" of relation "{relation}"'
        if kind == "default value":
            return self._row("pg_attrdef", f"{kind} for {described}", "42703", adrelid=oid, adnum=sum(numbers))
        if not numbers:
            raise QueryError(f"{described} does not exist", "42703")
        return "pg_class", oid, numbers[0]

    def _of_relation(self, kind: str, names: Sequence[str]) -> Address:
        if len(_at_least(names, 1)) < 2:
            raise QueryError("must specify relation and object name", "42601")
        table, name, relation = _OF_RELATION[kind]
        word = kind.removeprefix("table ")
        described = f'{word} "{names[-1]}" for {"relation" if kind == "rule" else "table"} "{names[-2]}"'
        return self._row(
            table, described, **{name: names[-1], relation: self._catalog.regclass_in(_written(names[:-1]))}
        )

    def _routine(self, kind: str, names: Sequence[str], args: Sequence[str]) -> Address:
        types = [self._catalog.format_type(self._catalog.regtype_in(arg), None) for arg in args]
        signature = f"{_written(names)}({', '.join(types)})"
        try:
            oid = self._catalog.regprocedure_in(signature)
        except QueryError as error:
            if error.sqlstate != "42883":
                raise
            raise QueryError(f"{kind} {signature} does not exist", "42883") from None
        row = self._catalog.proc_row(oid) or pgdata.proc_by_oid(oid)
        if row is None or row.prokind not in _ROUTINES[kind]:
            wrong = f"function {signature} is not an" if kind == "aggregate" else f"{signature} is not a"
            raise QueryError(f"{wrong} {kind}", "42809")
        return "pg_proc", oid, 0

    def _member(self, kind: str, names: Sequence[str], args: Sequence[str]) -> Address:
        prefix, number = _MEMBERS[kind]
        family = self._in_schema("operator family", names[:-1])[1]
        left, right = map(self._catalog.regtype_in, args)
        filters = {"family": family, "lefttype": left, "righttype": right, number: names[-1]}
        of = self._catalog.describe_object(self._catalog.regclass_in("pg_catalog.pg_opfamily"), family, 0)
        described = f"{kind.partition(' ')[0]} {names[-1]} ({', '.join(args)}) of {of}"
        return self._row(f"pg_{prefix}", described, **{prefix + name: value for name, value in filters.items()})

    def _between_two(self, kind: str, names: Sequence[str], args: Sequence[str]) -> Address | None:
        """Resolve an object that two others identify, one in `names` and one in `args`. None for any other kind."""
        find = {
            "cast": self._cast,
            "default acl": self._default_privileges,
            "domain constraint": self._domain_constraint,
            "publication namespace": self._published_schema,
            "publication relation": self._published_table,
            "transform": self._transform,
            "user mapping": self._user_mapping,
        }.get(kind)
        return None if find is None else find(_at_least(names, 1), *_exactly(args, 1, "argument"))

    def _type(self, name: str) -> tuple[int, str]:
        oid = self._catalog.regtype_in(name)
        return oid, self._catalog.format_type(oid, None)

    def _cast(self, names: Sequence[str], other: str) -> Address:
        (source, first), (target, second) = self._type(*_exactly(names, 1)), self._type(other)
        return self._row("pg_cast", f"cast from type {first} to type {second}", castsource=source, casttarget=target)

    def _domain_constraint(self, names: Sequence[str], name: str) -> Address:
        oid, type_name = self._type(*_exactly(names, 1))
        return self._row("pg_constraint", f'constraint "{name}" for domain {type_name}', contypid=oid, conname=name)

    def _transform(self, names: Sequence[str], language: str) -> Address:
        (oid, type_name), known = self._type(*_exactly(names, 1)), self._without_schema("language", language)[1]
        return self._row(
            "pg_transform", f'transform for type {type_name} language "{language}"', trftype=oid, trflang=known
        )

    def _user_mapping(self, _names: Sequence[str], server: str) -> Address:
        raise QueryError(f'server "{server}" does not exist', "42704")  # there are no foreign servers

    def _default_privileges(self, names: Sequence[str], letter: str) -> Address:
        if letter not in _DEFAULTS_FOR:
            raise QueryError(f'unrecognized default ACL object type "{letter[:1]}"', "22023")
        role = self._without_schema("role", names[0])[1]
        schema, schema_text = (
            (self._without_schema("schema", names[1])[1], f' in schema "{names[1]}"') if names[1:] else (0, "")
        )
        described = f'default ACL for user "{names[0]}"{schema_text} on {_DEFAULTS_FOR[letter]}'
        return self._row("pg_default_acl", described, defaclrole=role, defaclnamespace=schema, defaclobjtype=letter)

    def _published_schema(self, names: Sequence[str], publication: str) -> Address:
        schema, publication_oid = (
            self._without_schema("schema", names[0])[1],
            self._without_schema("publication", publication)[1],
        )
        described = f'publication schema "{names[0]}" in publication "{publication}"'
        return self._row("pg_publication_namespace", described, pnnspid=schema, pnpubid=publication_oid)

    def _published_table(self, names: Sequence[str], publication: str) -> Address:
        table, within = self._catalog.regclass_in(_written(names)), self._without_schema("publication", publication)[1]
        described = f'publication relation "{names[-1]}" in publication "{publication}"'
        return self._row("pg_publication_rel", described, prrelid=table, prpubid=within)
