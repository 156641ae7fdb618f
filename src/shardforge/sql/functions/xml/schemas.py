"""Generates the XML Schema for the documents that `mapping` writes.

Source: PostgreSQL 15, section 9.15.4. As in PostgreSQL, a type modifier appears only in the name of a domain's base
type.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Sequence
from typing import Final, NamedTuple

from shardforge.sql.catalog.descriptors import Table, View
from shardforge.sql.functions.context import EvalContext
from shardforge.sql.functions.host import ResultColumn
from shardforge.sql.functions.xml.values import attribute
from shardforge.sql.types import oids
from shardforge.sql.types.registry import format_type
from shardforge.sql.types.xml import option_of, xml_name

_TYPE: Final = """SELECT nspname, typname, typbasetype, typtypmod FROM pg_catalog.pg_type t
JOIN pg_catalog.pg_namespace n ON n.oid = typnamespace WHERE t.oid = {}"""
_NAMES: Final = {
    oids.BPCHAR: "CHAR",
    oids.VARCHAR: "VARCHAR",
    oids.NUMERIC: "NUMERIC",
    oids.INT2: "SMALLINT",
    oids.INT4: "INTEGER",
    oids.INT8: "BIGINT",
    oids.FLOAT4: "REAL",
    oids.FLOAT8: "DOUBLE",
    oids.BOOL: "BOOLEAN",
    oids.TIME: "TIME",
    oids.TIMETZ: "TIME_WTZ",
    oids.TIMESTAMP: "TIMESTAMP",
    oids.TIMESTAMPTZ: "TIMESTAMP_WTZ",
    oids.DATE: "DATE",
    oids.XML: "XML",
}
"""The types that the SQL standard names."""
_INTEGERS: Final = {oids.INT2: ("short", 2**15), oids.INT4: ("int", 2**31), oids.INT8: ("long", 2**63)}
_UNRESTRICTED: Final = {oids.FLOAT4: "float", oids.FLOAT8: "double", oids.BOOL: "boolean"}
_DAY: Final = r"\p{Nd}{4}-\p{Nd}{2}-\p{Nd}{2}"
_TIME: Final = r"\p{Nd}{2}:\p{Nd}{2}:\p{Nd}{2}(.\p{Nd}+)?"
_ZONE: Final = r"(\+|-)\p{Nd}{2}:\p{Nd}{2}"
_PATTERNS: Final = {
    oids.DATE: ("date", _DAY),
    oids.TIME: ("time", _TIME),
    oids.TIMETZ: ("time", _TIME + _ZONE),
    oids.TIMESTAMP: ("dateTime", f"{_DAY}T{_TIME}"),
    oids.TIMESTAMPTZ: ("dateTime", f"{_DAY}T{_TIME}{_ZONE}"),
}
_ANY_ELEMENTS: Final = '<xsd:any name="element" minOccurs="0" maxOccurs="unbounded" processContents="skip"/>'
_MANY: Final = ' minOccurs="0" maxOccurs="unbounded"'


class Style(NamedTuple):
    """The last three arguments of query_to_xml and related functions.

    With `is_forest`, no element encloses the rows.
    """

    with_nulls: bool
    is_forest: bool
    namespace: str


class _Type(NamedTuple):
    """A type's name in the XML Schema. For a domain, `base` is the name of its base type."""

    name: str
    base: str = ""


class SchemaWriter:
    """Writes one `xsd:schema`."""

    def __init__(self, context: EvalContext, style: Style) -> None:
        self._context, self._style = context, style
        self._types: dict[int, _Type] = {}

    def of_table(self, name: tuple[str, ...], columns: Sequence[ResultColumn]) -> str:
        """Write the schema for a table, named by (schema, table), or for other rows if `name` is empty."""
        row, table = (self._qualified_name(kind, *name) if name else kind for kind in ("RowType", "TableType"))
        optional = 'nillable="true"' if self._style.with_nulls else 'minOccurs="0"'
        fields = (
            f'<xsd:element name="{xml_name(column.name, column=True)}" type="{self._type(self._declared(column)).name}"'
            f" {optional}></xsd:element>"
            for column in columns
        )
        parts = [_complex(f'name="{row}"', "sequence", fields)]
        if self._style.is_forest:
            return self._schema_document(columns, parts, _element(name[1] if name else "row", row))
        parts.append(_complex(f'name="{table}"', "sequence", [_element("row", row, _MANY)]))
        return self._schema_document(columns, parts, _element(name[1] if name else "table", table))

    def of_schema(self, name: str, tables: Sequence[str], columns: Sequence[ResultColumn]) -> str:
        """Write the XML Schema for an SQL schema whose tables have these columns."""
        group, kind, count = ("sequence", "RowType", _MANY) if self._style.is_forest else ("all", "TableType", "")
        own = self._qualified_name("SchemaType", name)
        members = (_element(table, self._qualified_name(kind, name, table), count) for table in tables)
        return self._schema_document(columns, [_complex(f'name="{own}"', group, members)], _element(name, own))

    def of_database(self, schemas: Sequence[str], columns: Sequence[ResultColumn]) -> str:
        """Write the XML Schema for the session's database, whose tables have these columns."""
        type_name = self._qualified_name("CatalogType")
        members = (_element(schema, self._qualified_name("SchemaType", schema)) for schema in schemas)
        top = _element(self._context.session.database, type_name)
        return self._schema_document(columns, [_complex(f'name="{type_name}"', "all", members)], top)

    def _schema_document(self, columns: Sequence[ResultColumn], parts: list[str], top: str) -> str:
        start = '<xsd:schema\n    xmlns:xsd="http://www.w3.org/2001/XMLSchema"'
        if self._style.namespace:
            start += f'\n   {attribute("targetNamespace", self._style.namespace)}\n    elementFormDefault="qualified"'
        used = dict.fromkeys([*map(self._declared, columns), *(column.type for column in columns)])
        return "\n\n".join([f"{start}>", *map(self._definition, used), *parts, top, "</xsd:schema>"])

    def _qualified_name(self, kind: str, *names: str) -> str:
        escaped = (xml_name(name, column=True) for name in (self._context.session.database, *names))
        return ".".join([kind, *(name.replace(".", "_x002E_") for name in escaped)])

    def _declared(self, column: ResultColumn) -> int:
        """Return the column's domain if it has one, or else its type. A result column reports only the base type."""
        table = self._context.catalog.snapshot.relation_by_id(column.table)
        stored = table.columns if isinstance(table, Table | View) else ()
        return next((one.domain for one in stored if one.id == column.attnum), 0) or column.type

    def _type(self, oid: int, typmod: int = -1) -> _Type:
        if oid in _NAMES:
            return _Type("_".join([_NAMES[oid], *re.findall(r"-?\d+", format_type(oid, typmod))]))
        if oid not in self._types:
            ((schema, name, base, modifier),) = self._context.session.routines.query(_TYPE.format(oid))[1]
            type_name = self._qualified_name("Domain" if base else "UDT", schema, name)
            self._types[oid] = _Type(type_name, self._type(base, modifier).name if base else "")
        return self._types[oid]

    def _definition(self, oid: int) -> str:
        if oid == oids.XML:
            return _complex('mixed="true"', "sequence", [_ANY_ELEMENTS])
        name, base = self._type(oid)
        restriction = f'  <xsd:restriction base="{base}"/>\n' if base else self._restriction(oid)
        return f'<xsd:simpleType name="{name}">\n{restriction}</xsd:simpleType>'

    def _restriction(self, oid: int) -> str:
        facets: dict[str, object] = {}
        if oid in _UNRESTRICTED:
            return f'  <xsd:restriction base="xsd:{_UNRESTRICTED[oid]}"></xsd:restriction>\n'
        if oid in _INTEGERS:
            base, limit = _INTEGERS[oid]
            facets = {"maxInclusive": limit - 1, "minInclusive": -limit}
        elif oid in _PATTERNS:
            base, facets["pattern"] = _PATTERNS[oid]
        elif oid == oids.BYTEA:
            base = "hexBinary" if option_of(self._context.settings, "xmlbinary") == "hex" else "base64Binary"
        elif oid in (oids.TEXT, oids.VARCHAR, oids.BPCHAR):
            base = "string"
        else:
            return ""
        lines = "".join(f'    <xsd:{facet} value="{value}"/>\n' for facet, value in facets.items())
        return f'  <xsd:restriction base="xsd:{base}">\n{lines}  </xsd:restriction>\n'


def _element(name: str, kind: str, count: str = "") -> str:
    return f'<xsd:element name="{xml_name(name, column=True)}" type="{kind}"{count}/>'


def _complex(attributes: str, group: str, members: Iterable[str]) -> str:
    lines = "".join(f"    {member}\n" for member in members)
    return f"<xsd:complexType {attributes}>\n  <xsd:{group}>\n{lines}  </xsd:{group}>\n</xsd:complexType>"
