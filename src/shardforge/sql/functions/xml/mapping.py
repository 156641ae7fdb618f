"""query_to_xml, table_to_xml and related functions, which write rows as XML, optionally with an XML Schema.

Source: PostgreSQL 15, section 9.15.4.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Any, Final, NamedTuple

from shardforge.errors import QueryError
from shardforge.scheduler import sliced
from shardforge.scheduler.yielding import yield_point
from shardforge.sql.catalog.quoting import quote_literal, quote_qualified
from shardforge.sql.functions.context import EvalContext
from shardforge.sql.functions.host import ResultColumn
from shardforge.sql.functions.registry import implements
from shardforge.sql.functions.xml.schemas import SchemaWriter, Style
from shardforge.sql.functions.xml.values import attribute, text_writer
from shardforge.sql.types import oids
from shardforge.sql.types.xml import xml_name

_INSTANCE: Final = attribute("xmlns:xsi", "http://www.w3.org/2001/XMLSchema-instance")
_TABLES: Final = """SELECT relname FROM pg_catalog.pg_class c JOIN pg_catalog.pg_namespace n ON n.oid = relnamespace
WHERE nspname = {} AND relkind IN ('r', 'm', 'v') AND pg_catalog.has_table_privilege(c.oid, 'SELECT') ORDER BY 1"""
_SCHEMAS: Final = """SELECT nspname FROM pg_catalog.pg_namespace WHERE nspname !~ '^pg_'
AND nspname <> 'information_schema' AND pg_catalog.has_schema_privilege(oid, 'USAGE') ORDER BY 1"""
_NAME: Final = """SELECT nspname, relname FROM pg_catalog.pg_class c JOIN pg_catalog.pg_namespace n
ON n.oid = relnamespace WHERE c.oid = {}"""


class _Source(NamedTuple):
    """Rows to be written. `name` is the schema and name of their table, or empty if they are not from a table."""

    name: tuple[str, ...]
    columns: Sequence[ResultColumn]
    rows: Iterable[Sequence[Any]]


class _Writer:
    """Writes one result. The outermost element declares the namespaces and contains the schema, if requested.

    In the methods, `described` is the text of the XML Schema, or "" if none was requested.
    """

    def __init__(self, context: EvalContext, style: Style, *, with_data: bool, with_schema: bool) -> None:
        self._context, self._style = context, style
        self._with_data = with_data
        self._schemas = SchemaWriter(context, style) if with_schema else None
        self._namespaces = _INSTANCE + (attribute("xmlns", style.namespace) if style.namespace else "")
        self._top = self._namespaces
        if with_schema and style.namespace:
            self._top += attribute("xsi:schemaLocation", f"{style.namespace} #")
        elif with_schema:
            self._top += attribute("xsi:noNamespaceSchemaLocation", "#")

    def query(self, text: str) -> str:
        if not self._with_data:  # only the columns are needed, so compute no rows
            text = "SELECT * FROM ({}\n) AS _ LIMIT 0".format(text.rstrip("; \n\t"))
        return self._result(_Source((), *self._context.session.routines.query(text)))

    def cursor(self, name: str, count: int = 0) -> str:
        return self._result(_Source((), *self._context.session.routines.fetch(name, count)))

    def table(self, oid: int) -> str:
        for name in self._context.session.routines.query(_NAME.format(oid))[1]:
            return self._result(self._table(*name, with_rows=self._with_data))
        raise QueryError(f"relation with OID {oid} does not exist", "42P01")

    def schema(self, name: str) -> str:
        self._context.catalog.snapshot.schema_for_lookup(name, ())
        tables = self._tables(name)
        xml_schema = (
            "" if self._schemas is None else self._schemas.of_schema(name, tables, self._columns({name: tables}))
        )
        return self._output(xml_schema, self._group(name, self._top, xml_schema, self._contents(name, tables)))

    def database(self) -> str:
        tables = {name: self._tables(name) for name in self._names(_SCHEMAS)}
        xml_schema = "" if self._schemas is None else self._schemas.of_database(list(tables), self._columns(tables))
        schemas = (self._group(name, "", "", self._contents(name, tables[name])) for name in tables)
        return self._output(xml_schema, self._group(self._context.session.database, self._top, xml_schema, schemas))

    def _names(self, query: str) -> list[str]:
        return [name for (name,) in self._context.session.routines.query(query)[1]]

    def _tables(self, schema: str) -> list[str]:
        return self._names(_TABLES.format(quote_literal(schema)))

    def _table(self, schema: str, name: str, *, with_rows: bool) -> _Source:
        text = f"SELECT * FROM {quote_qualified(schema, name)}{'' if with_rows else ' LIMIT 0'}"
        return _Source((schema, name), *self._context.session.routines.query(text))

    def _columns(self, tables: dict[str, list[str]]) -> list[ResultColumn]:
        sources = (self._table(schema, name, with_rows=False) for schema in tables for name in tables[schema])
        return [column for source in sources for column in source.columns]

    def _contents(self, schema: str, tables: list[str]) -> Iterator[Iterator[str]]:
        return (self._rows(self._table(schema, name, with_rows=True), "", "") for name in tables)

    def _output(self, described: str, data: Iterator[str]) -> str:
        return sliced.grown(data) if self._with_data else described

    def _result(self, source: _Source) -> str:
        xml_schema = "" if self._schemas is None else self._schemas.of_table(source.name, source.columns)
        attributes = self._namespaces if self._style.is_forest else self._top
        return self._output(xml_schema, self._rows(source, attributes, xml_schema))

    def _group(self, name: str, attributes: str, described: str, parts: Iterable[Iterator[str]]) -> Iterator[str]:
        tag = xml_name(name, column=True)
        yield f"<{tag}{attributes}>\n\n" + (f"{described}\n\n" if described else "")
        for part in parts:
            yield from part
            yield "\n"
        yield f"</{tag}>\n"

    def _rows(self, source: _Source, attributes: str, described: str) -> Iterator[str]:
        is_forest, settings = self._style.is_forest, self._context.settings
        tag = xml_name(source.name[1], column=True) if source.name else "row" if is_forest else "table"
        start, end = (f"<{tag}{attributes}>\n", f"</{tag}>\n\n") if is_forest else ("<row>\n", "</row>\n\n")
        if not is_forest:
            yield f"<{tag}{attributes}>\n\n"
        if described:
            yield f"{described}\n\n"
        names = [xml_name(column.name, column=True) for column in source.columns]
        writers = [text_writer(column.type, escape=column.type != oids.XML) for column in source.columns]
        for row in source.rows:
            yield_point()
            yield start
            for name, write, value in zip(names, writers, row, strict=True):
                if value is not None:
                    yield from (f"  <{name}>", write(settings, value), f"</{name}>\n")
                elif self._style.with_nulls:
                    yield f'  <{name} xsi:nil="true"/>\n'
            yield end
        if not is_forest:
            yield f"</{tag}>\n"


def _function(write: Callable[..., str], *, with_data: bool, with_schema: bool) -> Callable[..., str]:
    def function(context: EvalContext, *args: Any) -> str:
        return write(_Writer(context, Style(*args[-3:]), with_data=with_data, with_schema=with_schema), *args[:-3])

    return function


for _source in ("query", "cursor", "table", "schema", "database"):
    for _form in ("xml", "xmlschema") if _source == "cursor" else ("xml", "xmlschema", "xml_and_xmlschema"):
        _made = _function(getattr(_Writer, _source), with_data=_form != "xmlschema", with_schema=_form != "xml")
        implements(f"{_source}_to_{_form}", context=True)(_made)
