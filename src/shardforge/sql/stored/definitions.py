"""Prints definitions as SQL text, for pg_get_indexdef, pg_get_constraintdef and pg_get_expr.

Source: PostgreSQL 15, src/backend/utils/adt/ruleutils.c.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from shardforge.sql import pgdata
from shardforge.sql.bind.expressions.resolution import resolve_operator
from shardforge.sql.catalog.descriptors import Check, Domain, Table, Trigger
from shardforge.sql.catalog.expressions.contexts import ExpressionContext, value_table
from shardforge.sql.catalog.expressions.form import has_bindings
from shardforge.sql.catalog.indexes import Index, IndexColumn
from shardforge.sql.catalog.keyspace import column_of
from shardforge.sql.catalog.named_objects import ExtendedStatistics
from shardforge.sql.catalog.object_names import collation_name, object_name
from shardforge.sql.catalog.operator_classes import class_of
from shardforge.sql.catalog.quoting import quote_identifier, quote_literal, quote_qualified
from shardforge.sql.catalog.table_parts import ForeignKey
from shardforge.sql.catalog.typenames import hidden_schema
from shardforge.sql.stored.expressions import as_declared, columns_in, has_columns
from shardforge.sql.stored.listed_not_nulls import not_null_by_oid
from shardforge.sql.stored.printer import Style, expression_text
from shardforge.sql.stored.shown import Reader

_STATISTICS_KINDS: Final = {"d": "ndistinct", "f": "dependencies", "m": "mcv"}
KEY_ACTIONS: Final = {"a": "NO ACTION", "r": "RESTRICT", "c": "CASCADE", "n": "SET NULL", "d": "SET DEFAULT"}
"""The SQL for each action of a foreign key."""


def collation_below(table: Table, part: IndexColumn) -> str:
    """The collation that an index column inherits from its table column, or from the columns of its expression."""
    used = {part.column_id} if part.expression is None else columns_in(table, part.expression)
    named = {column.collation for column in table.columns if column.id in used and column.collation}
    return named.pop() if len(named) == 1 else ""


def _included(table: Table, index: Index) -> str:
    return f" INCLUDE ({_column_list(table, index.include)})" if index.include else ""


def _options(index: Index) -> str:
    return f" WITH {_option_list(index.options)}" if index.options else ""


def _option_list(options: Sequence[str]) -> str:
    return f"({', '.join([_option(*option.split('=', 1)) for option in options])})"


def _option(name: str, value: str) -> str:
    return f"{name}={value if quote_identifier(value) == value else quote_literal(value)}"


def _validity(constraint: Check | ForeignKey) -> str:
    return "" if constraint.validated else " NOT VALID" if constraint.enforced else " NOT ENFORCED"


def _timing(constraint: Index | ForeignKey | Trigger) -> str:
    if not constraint.deferrable:
        return ""
    return " DEFERRABLE INITIALLY DEFERRED" if constraint.initially_deferred else " DEFERRABLE"


class Definitions:
    """Prints definitions for one session. Names are schema-qualified if its search path does not find them."""

    def __init__(self, reader: Reader) -> None:
        self._reader = reader
        self._snapshot = reader.catalog
        self._search_path = reader.search_path

    def expression(self, table: Table, text: str, *, pretty: bool = False) -> str:
        """A stored expression over the table's columns."""
        return expression_text(
            self._reader,
            text,
            ExpressionContext(table if not has_bindings(text) or has_columns(text) else None),
            Style(pretty),
        )

    def expression_alone(self, text: str) -> str:
        """A stored expression with no table given. Only a domain's check can then reference a column."""
        domains = self._snapshot.domains() if has_bindings(text) and has_columns(text) else ()
        own = next((one for one in domains if any(check.expression == text for check in one.checks)), None)
        return expression_text(
            self._reader, text, ExpressionContext(None if own is None else value_table(own.type_oid, own.typmod))
        )

    def collation(self, kept: str) -> str:
        """The SQL name of a collation, given the form that a column stores."""
        return collation_name(self._snapshot, kept, self._search_path)

    # ---- indexes ---------------------------------------------------------------------------------

    def index_column(self, table: Table, part: IndexColumn, *, pretty: bool = False) -> str:
        """One key column: a name, a function call, or an expression in parentheses."""
        part = as_declared(table, part)
        if part.expression is None:
            return quote_identifier(_column_name(table, part.column_id))
        text = self.expression(table, part.expression, pretty=pretty)
        head = text.partition("(")[0]
        is_call = text.endswith(")") and all(name.isidentifier() for name in head.replace('"', "").split("."))
        return text if is_call and head not in ("JSON_ARRAY", "JSON_OBJECT") else f"({text})"

    def index(self, table: Table, index: Index, *, pretty: bool = False, qualified: bool = True) -> str:
        """CREATE INDEX as a statement."""
        columns = [self._index_element(table, index, part, pretty=pretty) for part in index.columns]
        on = quote_qualified(*self._snapshot.qualified_name(table)) if qualified else self._reader.relation_name(table)
        if table.partitioning is not None:
            on = f"ONLY {on}"
        unique = "UNIQUE " if index.admits_once else ""
        text = (
            f"CREATE {unique}INDEX {quote_identifier(index.name)} ON {on} USING {index.method} ({', '.join(columns)})"
        )
        text += _included(table, index)
        if index.nulls_not_distinct:
            text += " NULLS NOT DISTINCT"
        text += _options(index)
        if index.predicate is not None:
            text += f" WHERE {self.expression(table, index.predicate, pretty=pretty)}"
        return text

    def _index_element(self, table: Table, index: Index, part: IndexColumn, *, pretty: bool) -> str:
        """A key column with its collation, operator class and order."""
        text = self.index_column(table, part, pretty=pretty)
        if part.collation:
            text += f" COLLATE {self.collation(part.collation)}"
        if part.operator_class or part.class_options:
            text += f" {self._operator_class(index.method, part)}"
        if part.descending:
            return text + (" DESC" if part.nulls_first else " DESC NULLS LAST")
        return text + (" NULLS FIRST" if part.nulls_first else "")

    def _operator_class(self, method: str, part: IndexColumn) -> str:
        known = class_of(method, part)
        assert known is not None, "the definition has named the class"
        name = quote_qualified(hidden_schema(known.extension, self._snapshot, self._search_path), known.opcname)
        return f"{name} {_option_list(part.class_options)}" if part.class_options else name

    def partition_key(self, table: Table) -> str | None:
        """The text after PARTITION BY."""
        if table.partitioning is None:
            return None
        columns = []
        for part in table.partitioning.columns:
            text = self.index_column(table, IndexColumn(part.column_id, part.expression, part.type_oid))
            text += f" COLLATE {self.collation(part.collation)}" if part.collation else ""
            if (user_class := self._snapshot.objects.get(part.own_class)) is not None:
                text += f" {object_name(self._snapshot, user_class, self._search_path)}"
            columns.append(text + (f" {quote_identifier(part.operator_class)}" if part.operator_class else ""))
        word = {"l": "LIST", "r": "RANGE", "h": "HASH"}[table.partitioning.strategy]
        return f"{word} ({', '.join(columns)})"

    def statistics(self, oid: int) -> tuple[str, str, list[str]] | None:
        """The CREATE STATISTICS statement, its ON list, and the expressions in that list.

        None if the oid is unknown.
        """
        found = self._snapshot.objects.get(oid)
        table = self._snapshot.table_by_id(found.table) if isinstance(found, ExtendedStatistics) else None
        if table is None or not isinstance(found, ExtendedStatistics):
            return None
        parts = [IndexColumn(column) for column in found.columns]
        parts += [IndexColumn(0, text) for text in found.expressions]
        on_list = ", ".join(self.index_column(table, part, pretty=True) for part in parts)
        expressions = [self.expression(table, text) for text in found.expressions]
        schema = self._snapshot.schema_by_id(found.schema_id)
        name = quote_qualified(None if schema is None else schema.name, found.name)
        kinds = [word for letter, word in _STATISTICS_KINDS.items() if letter in found.kinds]
        kinds_clause = f" ({', '.join(kinds)})" if 0 < len(kinds) < len(_STATISTICS_KINDS) else ""
        return (
            f"CREATE STATISTICS {name}{kinds_clause} ON {on_list} FROM {self._reader.relation_name(table)}",
            on_list,
            expressions,
        )

    # ---- constraints -----------------------------------------------------------------------------

    def key(self, table: Table, index: Index, *, pretty: bool = False) -> str:
        """PRIMARY KEY, UNIQUE or EXCLUDE as a clause."""
        if index.exclusion:
            return self._exclusion(table, index, pretty=pretty)
        word = "PRIMARY KEY" if index.is_primary_key else "UNIQUE"
        if index.nulls_not_distinct:
            word += " NULLS NOT DISTINCT"
        columns = _column_list(table, [part.column_id for part in index.columns])
        return f"{word} ({columns})" + _included(table, index) + _timing(index)

    def _exclusion_operator(self, table: Table, part: IndexColumn, operator: int) -> str:
        """An operator's name, with its schema if the search path finds no operator or a different one."""
        row = pgdata.operator_by_oid(operator)
        assert row is not None, "the operator is one of PostgreSQL's"
        schema = hidden_schema(pgdata.extension_of(operator), self._snapshot, self._search_path)
        if part.expression is not None and (attnum := as_declared(table, part).column_id):
            own, sources = column_of(table, attnum).type_oid, pgdata.CORE | self._snapshot.sources(self._search_path)
            if schema is None and resolve_operator(row.oprname, own, own, sources) != row:
                schema = "pg_catalog"
        return f"OPERATOR({quote_identifier(schema)}.{row.oprname})" if schema else row.oprname

    def _exclusion(self, table: Table, index: Index, *, pretty: bool) -> str:
        parts = []
        for part, operator in zip(index.columns, index.exclusion, strict=True):
            name = self._exclusion_operator(table, part, operator)
            parts.append(f"{self._index_element(table, index, part, pretty=pretty)} WITH {name}")
        text = f"EXCLUDE USING {index.method} ({', '.join(parts)})"
        text += _included(table, index)
        text += _options(index)
        if index.predicate is not None:
            text += f" WHERE ({self.expression(table, index.predicate, pretty=pretty)})"
        return text + _timing(index)

    def check(self, table: Table, check: Check, *, pretty: bool = False) -> str:
        """CHECK as a clause."""
        text = f"CHECK ({self.expression(table, check.expression, pretty=pretty)})"
        text += " NO INHERIT" if check.no_inherit else ""
        return text + _validity(check)

    def foreign_key(self, table: Table, key: ForeignKey) -> str:
        """FOREIGN KEY as a clause."""
        target = self._snapshot.table_by_id(key.target)
        assert target is not None, "a referenced table cannot be dropped alone"
        text = (
            f"FOREIGN KEY ({_column_list(table, key.columns)}) REFERENCES"
            f" {self._reader.relation_name(target)}({_column_list(target, key.target_columns)})"
        )
        if key.match_full:
            text += " MATCH FULL"
        if key.on_update != "a":
            text += f" ON UPDATE {KEY_ACTIONS[key.on_update]}"
        if key.on_delete != "a":
            text += f" ON DELETE {KEY_ACTIONS[key.on_delete]}"
        if key.delete_columns:
            text += f" ({_column_list(table, key.delete_columns)})"
        text += _timing(key)
        return text + _validity(key)

    def domain_check(self, domain: Domain, check: Check, *, pretty: bool = False) -> str:
        """A domain's CHECK as a clause."""
        text = self.expression(value_table(domain.type_oid, domain.typmod), check.expression, pretty=pretty)
        return f"CHECK ({text})" + ("" if check.validated else " NOT VALID")

    def constraint(self, oid: int, *, pretty: bool = False) -> str | None:
        """The clause of the constraint with an oid."""
        if (not_null := not_null_by_oid(self._snapshot, oid)) is not None:
            return not_null[1].definition()
        found = self._snapshot.parts.constraints.get(oid)
        if found is None:
            _, trigger = self._snapshot.parts.triggers.get(oid, (None, None))  # a constraint trigger shares its oid
            return f"TRIGGER{_timing(trigger)}" if trigger is not None and trigger.constraint else None
        holder, part = found
        if isinstance(holder, Domain):
            assert isinstance(part, Check), "a domain has no others"
            return self.domain_check(holder, part, pretty=pretty)
        if isinstance(part, Index):
            return self.key(holder, part, pretty=pretty)
        if isinstance(part, Check):
            return self.check(holder, part, pretty=pretty)
        return self.foreign_key(holder, part)


def _column_name(table: Table, column_id: int) -> str:
    return next(column.name for column in table.columns if column.id == column_id)


def _column_list(table: Table, ids: Sequence[int]) -> str:
    return ", ".join(quote_identifier(_column_name(table, column_id)) for column_id in ids)
