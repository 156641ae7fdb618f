"""Validates a COPY statement, and creates the stream that sends or receives its rows.

COPY TO runs a SELECT, and formats its rows. COPY FROM prepares an INSERT with one parameter per column, and passes it
the parsed rows, so that defaults, constraints and triggers work as they do for INSERT.
"""

from __future__ import annotations

from collections.abc import AsyncGenerator, Callable, Collection, Iterator, Sequence
from dataclasses import replace
from functools import partial
from typing import Any

from shardforge.errors import QueryError, unsupported
from shardforge.scheduler import sliced
from shardforge.scheduler.yielding import each, parts, preemptible, yield_point
from shardforge.sql.bind.tree import OutputColumn
from shardforge.sql.catalog.descriptors import Column, Table, View
from shardforge.sql.catalog.descriptors import Sequence as SequenceDescriptor
from shardforge.sql.catalog.kinds import Relation
from shardforge.sql.catalog.policies import limited_by
from shardforge.sql.catalog.progress import CopyProgress
from shardforge.sql.catalog.tablelocks import TableLockMode
from shardforge.sql.copy import bulk, changefeed
from shardforge.sql.copy import files as copy_files
from shardforge.sql.copy.binary import HEADER, TRAILER, tuple_writer
from shardforge.sql.copy.format import (
    COLUMNAR_CSV,
    CopyFormat,
    LargeFieldError,
    header_writer,
    large_line,
    line_writer,
    plain_lines,
)
from shardforge.sql.copy.from_stdin import CopyIn, Insertion
from shardforge.sql.copy.options import column_list, copy_format, with_columns
from shardforge.sql.copy.skipping import SkippedRows
from shardforge.sql.ddl.names import range_var
from shardforge.sql.parse import Node
from shardforge.sql.parse.statements import with_outer_into
from shardforge.sql.session.plan_cache.prepared import Prepared
from shardforge.sql.session.results.outcome import CopyIn as CopyInStream
from shardforge.sql.session.results.outcome import Outcome, Row
from shardforge.sql.session.settings.values import Settings
from shardforge.sql.session.state import SessionState
from shardforge.sql.session.transaction import read_only
from shardforge.sql.session.transaction.admission import lock_and_snapshot
from shardforge.sql.session.transaction.table_locks import lock_relation, lock_tables, prepare_locked, try_lock_tables
from shardforge.sql.types.encodings import encode
from shardforge.sql.types.registry import (
    output_function,
    send_function,
)
from shardforge.storage.rows.packing import unpacked


async def run(session: SessionState, node: Node, prepared: Prepared, params: Sequence[Any]) -> Outcome:
    """Run COPY TO or COPY FROM.

    For STDIN and STDOUT, the outcome holds the stream. A file on this node is copied before this returns.
    """
    path, reads = node.get("filename"), bool(node.get("is_from"))
    if path is None:
        return await (_copy_from(session, node, prepared) if reads else _copy_to(session, node, prepared, params))
    copy_files.check(session.access, program=bool(node.get("is_program")), reads=reads)
    if reads:
        file = copy_files.opened_to_read(path)
        try:
            copy = (await _copy_from(session, node, prepared)).copy_in
        except BaseException:
            file.close()
            raise
        assert copy is not None, "rows come in"
        return await copy_files.load(copy, file)
    unloaded = (await _copy_to(session, node, prepared, params)).copy_out
    assert unloaded is not None, "rows go out"
    return await copy_files.unload(unloaded, copy_files.opened_to_write(path))


async def _copy_to(session: SessionState, node: Node, prepared: Prepared, params: Sequence[Any]) -> Outcome:
    node, feed = changefeed.take_options(node)
    if feed is not None:
        form = copy_format(node, session.settings.show("client_encoding"))
        if form.columns:
            raise unsupported(f"a change feed in the format {form.columns}")
        outcome = await changefeed.open_feed(session, node, feed)
        return _copy_out(session.settings, outcome, changefeed.COLUMNS, form)
    form, query, relation, known = await _what_to_copy(session, node)
    part = str(query) if relation else "query"  # the plan cache key: a table's SELECT depends on the catalog
    lifts = not form.columns  # keep literals for Arrow: their digits determine column types
    statement = replace(prepared.statement, node=query)
    inner = await prepare_locked(session, statement, prepared.parameter_types, part=part, lifts=lifts)
    prepared.take_miss(inner)
    if len(inner.parameter_types) > len(params):
        raise QueryError(f"there is no parameter ${len(params) + 1}", "42P02")
    if inner.columns is None:
        raise QueryError("COPY query must have a RETURNING clause", "0A000")
    names = [column.name for column in inner.columns]
    form = with_columns(form, node, names, relation, known or names)
    outcome = await session.runner.run(inner, params)
    if form.columns:
        from shardforge.sql.copy.columns import ColumnsOut  # loads pyarrow

        return Outcome(
            copy_out=ColumnsOut(
                inner, outcome, form.columns, session.settings, session.context(), session.instance.columnar
            )
        )
    return _copy_out(session.settings, outcome, inner.columns, form)


def _copy_out(settings: Settings, outcome: Outcome, columns: Sequence[OutputColumn], form: CopyFormat) -> Outcome:
    return Outcome(copy_out=(BinaryOut if form.binary else TextOut)(settings, outcome, columns, form))


async def _what_to_copy(session: SessionState, node: Node) -> tuple[CopyFormat, Node, str, Collection[str]]:
    """Return the format and query of a COPY TO, and the name and columns of its relation. Locks the relation."""
    query = node.get("query")
    if query is not None:
        if "intoClause" in with_outer_into(query).get("SelectStmt", ()):
            raise QueryError("COPY (SELECT INTO) is not supported", "0A000")
        return copy_format(node, session.settings.show("client_encoding")), query, "", ()
    relation = node["relation"]
    found = await lock_relation(session, relation.get("schemaname"), relation["relname"], TableLockMode.ACCESS_SHARE)
    names = column_list(node.get("attlist", []))
    known: Collection[str] = ()
    _reject_view_or_sequence(found, "from", "Try the COPY (SELECT ...) TO variant.")
    if isinstance(found, Table) and found.partitioning is not None:
        hint = "Try the COPY (SELECT ...) TO variant."
        raise QueryError(f'cannot copy from partitioned table "{found.name}"', "42809", hint=hint)
    form = copy_format(node, session.settings.show("client_encoding"))
    if isinstance(found, Table):
        names, known = _columns_to_copy(found, names)
    fields: list[Node] = [{"String": {"sval": name}} for name in names] or [{"A_Star": {}}]
    targets = [{"ResTarget": {"val": {"ColumnRef": {"fields": [field]}}}} for field in fields]
    if isinstance(found, Table) and found.inheritance is not None:
        relation = {**relation, "inh": False}
    select = {"targetList": targets, "fromClause": [{"RangeVar": relation}], "op": "SETOP_NONE"}
    return form, {"SelectStmt": select}, relation["relname"], known


def _reject_view_or_sequence(found: Relation | None, direction: str, hint: str) -> None:
    if isinstance(found, View):
        message = f'cannot copy {direction} view "{found.name}"'
        raise QueryError(message, "42809", hint=hint)
    if isinstance(found, SequenceDescriptor):
        raise QueryError(f'cannot copy {direction} sequence "{found.name}"', "42809")


def _columns_to_copy(table: Table, given: list[str]) -> tuple[list[str], dict[str, Column]]:
    """Return the listed columns, or else all non-generated ones, together with all columns by name."""
    known = {c.name: c for c in table.columns if not (c.dropped or c.hidden)}
    for number, name in enumerate(given):
        if name not in known:
            raise QueryError(f'column "{name}" of relation "{table.name}" does not exist', "42703")
        if known[name].generated:
            detail = "Generated columns cannot be used in COPY."
            raise QueryError(f'column "{name}" is a generated column', "42P10", detail=detail)
        if name in given[:number]:
            raise QueryError(f'column "{name}" specified more than once', "42701")
    return given or [name for name, c in known.items() if not c.generated], known


class _Out:
    """The base class of the COPY TO STDOUT formats. It yields and counts the query's rows."""

    def __init__(self, settings: Settings, outcome: Outcome, columns: Sequence[OutputColumn], form: CopyFormat) -> None:
        self.columns = len(columns)
        self.result_columns = columns
        self.settings = settings
        self._outcome = outcome
        self._names = [column.name for column in columns]
        self._types = [column.type for column in columns]
        self.form = form
        self._count = 0

    async def batches(self) -> AsyncGenerator[list[Row]]:
        """Yield the rows in batches. A batch can be in packed (undecoded) form, which `unpacked` converts to rows."""
        if self._outcome.packed_batches is None:
            rows = self._outcome.packed_rows or []
            self._count += len(rows)
            yield rows
            return
        async for rows in self._outcome.packed_batches:
            self._count += len(rows)
            yield rows

    def tag(self) -> str:
        """Return the command tag, with the number of rows."""
        return f"COPY {self._count}"


class TextOut(_Out):
    """COPY TO in text or CSV. A server uses `batches` instead of `pieces`, to send one message per line."""

    binary = False

    def __init__(self, settings: Settings, outcome: Outcome, columns: Sequence[OutputColumn], form: CopyFormat) -> None:
        super().__init__(settings, outcome, columns, form)
        self.header = encode(header_writer(form)(self._names), form.encoding) if form.header else b""
        self._write = line_writer(form)
        self._outputs = [output_function(type_oid, settings) for type_oid in self._types]

    async def pieces(self) -> AsyncGenerator[bytes | list[bytes]]:
        """Yield the lines, joined into one piece for each batch."""
        if self.header:
            yield self.header
        async for rows in self.batches():
            joined: list[bytes] = []
            for line in self.lines(rows):
                if isinstance(line, list):
                    yield joined + line
                    joined = []
                else:
                    joined.append(line)
            yield sliced.joined(joined)

    def lines(self, rows: list[Row]) -> Iterator[bytes | list[bytes]]:
        """Yield the line of each row. The line of a large row is a list of parts."""
        form = self.form
        for part in parts(unpacked(rows)) if rows else ():
            columns = _texts(part, self._outputs)
            if (plain := plain_lines(columns, form)) is not None:
                yield from encode(plain, form.encoding).splitlines(keepends=True)
                continue
            for fields in zip(*columns, strict=True) if columns else [()] * len(part):
                try:
                    line = self._write(fields)
                except LargeFieldError:
                    yield large_line(fields, form)
                else:
                    yield encode(line, form.encoding)
                yield_point()


def _texts(rows: Sequence[Row], outputs: Sequence[Callable[[Any], str]]) -> list[list[str | None]]:
    """Convert rows to text fields, column by column."""
    columns = zip(each(outputs), zip(*rows, strict=True), strict=True)
    return [[None if value is None else out(value) for value in values] for out, values in columns]


class BinaryOut(_Out):
    """COPY TO in binary. A server may use `batches` instead of `pieces`, since a tuple is laid out like a DataRow."""

    binary = True

    async def pieces(self) -> AsyncGenerator[bytes | list[bytes]]:
        """Yield the header, a piece for each tuple, and the trailer."""
        write = tuple_writer([send_function(type_oid, self.settings) for type_oid in self._types])
        yield HEADER
        async for rows in self.batches():
            for row in unpacked(rows):
                pieces = write(row)
                yield b"".join(pieces) if sum(map(len, pieces)) <= sliced.PIECE else pieces
        yield TRAILER


async def _copy_from(session: SessionState, node: Node, prepared: Prepared) -> Outcome:
    if session.read_only:
        name = node["relation"]
        table = session.catalog.relation(name.get("schemaname"), name["relname"], session.search_path)
        if not read_only.admits(session, table):
            raise read_only.refusal("COPY FROM", session.read_only_hint)
    into = await _insertion(session, node, prepared)
    if into.form.columns:
        from shardforge.sql.copy.columns import ColumnsIn  # loads pyarrow

        rows = _rows_in(session, node, prepared, into._replace(form=COLUMNAR_CSV))
        stream: CopyInStream = ColumnsIn(rows, into.context, into.table, into.columns, into.form.columns)
    else:
        stream = _rows_in(session, node, prepared, into)
    return Outcome(copy_in=_Watched(stream, session, into.table.id))


def _rows_in(session: SessionState, node: Node, prepared: Prepared, into: Insertion) -> CopyInStream:
    if "whereClause" in node or not bulk.fits(session, into):
        session.bulk.choose("copy", exact=False)
        wanted = into.form.on_error
        return CopyIn(into, None if wanted is None else SkippedRows(wanted, partial(session.notice, "NOTICE", "00000")))

    async def again() -> Insertion:
        table = session.catalog.table_by_id(into.table.id)
        assert table is not None, "it is locked"
        pinned = {**node, "relation": range_var(session.catalog, table)}  # the table's schema may have been renamed
        return (await _insertion(session, pinned, prepared))._replace(form=into.form)

    return bulk.BulkCopyIn(session, into, again)


class _Watched:
    """Wraps a COPY FROM, and reports its progress in pg_stat_progress_copy."""

    def __init__(self, copy: CopyInStream, session: SessionState, table: int) -> None:
        self.columns = copy.columns
        self.binary = copy.binary
        self._copy = copy
        self._progress_by_session, self._session_id = session.instance.catalog.progress, session.process_id
        self._progress = self._progress_by_session[self._session_id] = CopyProgress(session.database, table)

    @property
    def rows(self) -> int:
        """The number of rows received so far."""
        return self._copy.rows

    async def feed(self, data: bytes) -> None:
        """Consume the next piece of the stream."""
        self._progress.sent_bytes += len(data)
        await preemptible(self._copy.feed(data))
        self._progress.rows = self._copy.rows
        if isinstance(self._copy, CopyIn) and self._copy.skipped is not None:
            self._progress.skipped = self._copy.skipped.count

    async def finish(self) -> str:
        """Store the remaining rows, and return the command tag."""
        return await preemptible(self._copy.finish())

    async def close(self) -> None:
        """Remove the progress entry, and close the stream."""
        self._progress_by_session.pop(self._session_id, None)
        await self._copy.close()


async def _insertion(session: SessionState, node: Node, prepared: Prepared) -> Insertion:
    """Lock the tables of a COPY FROM, and prepare the INSERT that stores its rows (rule R12)."""
    schema, name = node["relation"].get("schemaname"), node["relation"]["relname"]
    locks, held = session.instance.catalog.locks, dict(session.lock_owner.held)
    while True:
        found = await lock_relation(session, schema, name, TableLockMode.ROW_EXCLUSIVE)
        table = _table_to_fill(session, found, schema, name)
        form = copy_format(node, session.settings.show("client_encoding"))
        names, by_name = _columns_to_copy(table, column_list(node.get("attlist", [])))
        form, columns = with_columns(form, node, names, table.name, by_name), [by_name[one] for one in names]
        inner = _insert_of(session, node, prepared, columns, form)
        if not try_lock_tables(session, inner.locks):
            locks.release_since(session.lock_owner, held)  # wait without holding locks: DDL takes them in any order
            await lock_tables(session, inner.locks)
            continue
        context = session.statement_context()
        context.transaction = session.transaction()
        context.transaction.begin_statement()
        inner = await lock_and_snapshot(session, inner, context.transaction)
        if session.catalog.relation(schema, name, session.search_path) == found:  # DDL may have run while we waited
            break
    assert inner.executable is not None, "an INSERT is planned"
    await session.audit_use(inner.kind, inner.needs)
    return Insertion(context, inner.executable, table, columns, form, prepared.text == session.query)


def _table_to_fill(session: SessionState, found: Relation | None, schema: str | None, name: str) -> Table:
    """Return the target table, or a view presented as a table. Raises: 42P01, 42809, 42501, 0A000."""
    if isinstance(found, View) and found.fires_instead("i"):
        table = found.as_table()
    else:
        _reject_view_or_sequence(found, "to", "To enable copying to a view, provide an INSTEAD OF INSERT trigger.")
        table = session.catalog.table(schema, name, session.search_path)
    if limited_by(session.catalog, table, session.settings.acting_role(session.catalog)) is not None:
        if session.settings.get("row_security") == "off":
            raise QueryError(f'query would be affected by row-level security policy for table "{table.name}"', "42501")
        message, hint = "COPY FROM not supported with row-level security", "Use INSERT statements instead."
        raise QueryError(message, "0A000", hint=hint)
    return table


def _insert_of(
    session: SessionState, node: Node, prepared: Prepared, columns: Sequence[Column], form: CopyFormat
) -> Prepared:
    """Prepare an INSERT with a parameter for each column. Raises: 42501."""
    relation, names = node["relation"], [column.name for column in columns]
    parameters = [{"ParamRef": {"number": number + 1}} for number in range(len(names))]
    insert: Node = {
        "relation": {**relation, "unruled": True},
        "override": "OVERRIDING_SYSTEM_VALUE",
        "cols": [{"ResTarget": {"name": name}} for name in names],
        "selectStmt": {"SelectStmt": {"valuesLists": [{"List": {"items": parameters}}], "op": "SETOP_NONE"}},
    }
    if "whereClause" in node:
        insert["copyCondition"] = node["whereClause"]
    if form.default is not None:
        insert["copyDefaults"] = True
    statement, part = replace(prepared.statement, node={"InsertStmt": insert}), str([relation.get("schemaname"), names])
    inner = session.runner.prepare_part(statement, [column.type_oid for column in columns], part=part, lifts=False)
    prepared.take_miss(inner)
    session.check_privileges(inner)
    return inner
