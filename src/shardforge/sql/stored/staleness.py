"""Determines which stored results are stale because a function's results have changed since. PURE.

Indexes, generated columns and partition keys store the results of immutable functions. A release, or a change of the
PostgreSQL version that a database reports, can change those results (`result_changes`). For example, if a release
changes `to_tsvector`, a search through an existing index on that function can miss rows.

Each such object therefore stores a *record* of the `Semantics` under which it was computed: the reported version, and
the revision, which identifies the release by its cluster version. An object is stale if a change that affects it lies
between its record and the database's current semantics. A missing record is older than every change. Plans avoid a
stale index until a background job has rebuilt it. See docs/internals/semantics.md.

Invariant: staleness depends only on the stored definitions. All processes, a standby and a restored database therefore
agree immediately, and no statement depends on the rebuild job.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator
from dataclasses import replace
from typing import Any, Final, NamedTuple

from msgspec.structs import replace as replace_struct

from shardforge.errors import DatabaseError, QueryError, unsupported
from shardforge.sql import pgdata
from shardforge.sql.bind import BindEnvironment, bind_table_expression, tree, walk
from shardforge.sql.catalog.descriptors import FIRST_USER_OID, Column, Database, Table
from shardforge.sql.catalog.indexes import KEYS_CHANGED, Index
from shardforge.sql.catalog.keyspace import has_older_entries, has_older_row_keys, is_misplaced
from shardforge.sql.catalog.operator_classes import is_inverted
from shardforge.sql.catalog.partitioning import Partitioning
from shardforge.sql.catalog.sharing.semantics import UNRECORDED, Semantics
from shardforge.sql.catalog.snapshot import CatalogSnapshot
from shardforge.sql.stored.result_changes import RESULT_CHANGES, Application, ResultChange
from shardforge.sql.types.collation.values import innermost
from shardforge.sql.types.oids import CITEXT, INTERVAL

_NAME: Final = re.compile(r'"((?:[^"]|"")+)"|([\w$]+)')
_CACHE_MAX: Final = 4096


class Dependency(NamedTuple):
    """A change of results that affects an expression."""

    change: ResultChange
    is_direct: bool
    """Whether the expression calls the function directly, rather than through a user-defined function."""


def semantics_of(database: Database) -> Semantics:
    """The semantics under which a database's statements currently run."""
    return Semantics(database.revision or UNRECORDED, database.postgresql_version, database.version_changes)


def expressions_of(part: Index | Column | Table) -> tuple[str, ...]:
    """The expressions whose results an index or a column stores, or by which a partitioned table routes rows."""
    if isinstance(part, Index):
        return tuple(part.texts)
    if isinstance(part, Column):
        texts = [None if part.virtual or part.dropped else part.generated]
    else:
        texts = [column.expression for column in part.partitioning.columns] if part.partitioning else []
    return tuple(text for text in texts if text)


def record_for(catalog: CatalogSnapshot, table: Table, texts: Iterable[str]) -> Semantics | None:
    """The semantics to record for the results of these expressions, or None if no change affects them.

    A call of a user-defined function always needs a record, because its body can change.
    """
    calls = list(_calls(catalog, table, texts))
    needs_one = any(call.proc >= FIRST_USER_OID or _dependencies(catalog, call) for call in calls)
    return semantics_of(catalog.database) if needs_one else None


def missed_changes(
    catalog: CatalogSnapshot, table: Table, part: Index | Column | Table, record: Semantics | None
) -> list[Dependency]:
    """The changes between the recorded and the current semantics that affect a part of a table."""
    texts = expressions_of(part)
    if not texts or record == (now := semantics_of(catalog.database)):
        return []
    missed = [one for one in _remembered(catalog.unrecorded(), table, texts) if _lies_between(one.change, record, now)]
    if all(one.is_direct for one in missed):
        return missed
    # Replacing a function's body can end the staleness without changing the table. Bypass the cache, so that the
    # lookups of those functions are recorded as dependencies of the plan.
    return [one for one in _dependencies_of(catalog, table, texts) if _lies_between(one.change, record, now)]


def is_stale(catalog: CatalogSnapshot, table: Table, index: Index) -> bool:
    """Whether an index scan might return different rows than a table scan."""
    if catalog.database.revision >= KEYS_CHANGED and has_older_entries(table, index):
        return True
    missed = missed_changes(catalog, table, index, index.semantics)
    return any(not one.change.is_rare or table.temporary_session for one in missed)


def misses_conflicts(table: Table, index: Index) -> bool:
    """Whether an exclusion constraint has a layout of release 0.6.0, in which a check cannot find every conflict."""
    if not index.exclusion:
        return False
    return is_misplaced(table, index) or (is_inverted(index) and not index.columns[0].repeated)


def has_stale_key(catalog: CatalogSnapshot, table: Table) -> bool:
    """Whether the encoding of a table's partition key, or the results of its expressions, have changed."""
    key = table.partitioning
    if key is None:
        return False
    missed = missed_changes(catalog, table, table, key.semantics)
    return any(one.has_older_keys for one in key.columns) or any(not one.change.is_rare for one in missed)


def refuse_stale_rows(catalog: CatalogSnapshot, table: Table) -> None:
    """Raises: 55000 if a temporary table stores stale results or is keyed by them. No job rebuilds such tables."""
    if not catalog.database.revision:  # nothing can be rebuilt yet
        return
    if has_stale_key(catalog, table) or (table.partitioning is None and has_older_row_keys(table)):
        raise _outdated_error(table, "key", "Run REINDEX TABLE")
    for column in table.columns if table.partitioning is None else ():
        if any(not one.change.is_rare for one in missed_changes(catalog, table, column, column.semantics)):
            raise _outdated_error(table, f'generated column "{column.name}"', "Run ALTER COLUMN ... SET EXPRESSION")


def _outdated_error(table: Table, part: str, remedy: str) -> QueryError:
    return QueryError(
        f'temporary table "{table.name}" has an outdated {part}',
        "55000",
        detail="The results of a function have changed since it was created.",
        hint=f"{remedy}, or create the table again.",
    )


def with_stale_constraints(catalog: CatalogSnapshot, table: Table) -> Table:
    """Return the table as writers see it, with the constraint indexes that can no longer be enforced marked 'stale'.

    A marked index accepts no new entries. An index is not marked if the old function results can still be reproduced;
    it then enforces the old semantics until it is rebuilt. A temporary table is never rebuilt by the job, so all its
    stale constraint indexes except the primary one are marked. A database without a revision cannot rebuild anything,
    so its tables are written as in release 0.6.0.
    """

    def marked(index: Index) -> Index:
        if index.state != "public" or not (index.unique or index.guarded):
            return index
        if table.temporary_session:
            is_enforced = index.primary or not is_stale(catalog, table, index)
        else:
            missed = missed_changes(catalog, table, index, index.semantics)
            is_enforced = all(one.change.is_rare or _is_reproduced(one, index.semantics) for one in missed)
        return index if is_enforced else replace_struct(index, state="stale")

    indexes = tuple(map(marked, table.indexes)) if catalog.database.revision else table.indexes
    return table if indexes == table.indexes else replace_struct(table, indexes=indexes)


def as_recorded[E: tree.Expression | None](expression: E, record: Semantics | None) -> E:
    """Rewrite an index expression to call the function variants that computed its entries, where they still exist."""

    def change(node: Any) -> Any:
        if not isinstance(node, Application):
            return None
        if (plain := pgdata.without_ctype(node.proc)) != node.proc and (record is None or record.revision < 7):
            return as_recorded(replace(node, proc=plain), record)
        if record is not None and isinstance(node, tree.Call) and node.args[-1:] and node.args[-1].type == INTERVAL:
            variant = pgdata.variants_of_18().get(node.proc, 0) if record.postgresql_version >= 18 else 0
            return None if variant == node.variant else as_recorded(replace(node, variant=variant), record)
        return None

    made: E = expression if expression is None else walk.rewrite(expression, change)
    return made


def as_restored(table: Table, source: Database, target: Database) -> Table:
    """Adapt the semantics records of a backed-up table to an existing database, which has its own `version_changes`.

    Raises: 55000 if the target has an earlier revision, because its writers would store old results under a record that
    looks current once the revision is raised. Raises 0A000 if the target classifies letters differently, because the
    table's expressions may then not hold.
    """
    parts: tuple[Index | Column | Table, ...] = (table, *table.indexes, *table.columns)
    if source.letters != target.letters and (table.checks or any(map(expressions_of, parts))):
        raise unsupported(
            f'restoring table "{table.name}", which has expressions, into a database with another LC_CTYPE',
            hint="Restore the whole database under another name, and copy the table with pg_dump.",
        )

    def restored[R: (Index, Column, Partitioning)](part: R) -> R:
        if (record := part.semantics) is None:
            return part
        if record.revision > semantics_of(target).revision:
            raise QueryError(
                f'table "{table.name}" cannot be restored until the upgrade of database "{target.name}" has ended',
                "55000",
                hint="Retry later, or restore the whole database under another name.",
            )
        missed = source.version_changes - record.version_changes
        return replace_struct(part, semantics=replace_struct(record, version_changes=target.version_changes - missed))

    return replace_struct(
        table,
        letters=target.letters,
        indexes=tuple(map(restored, table.indexes)),
        columns=tuple(map(restored, table.columns)),
        partitioning=None if table.partitioning is None else restored(table.partitioning),
    )


def _is_reproduced(dependency: Dependency, record: Semantics | None) -> bool:
    is_known = record is not None or not dependency.change.postgresql_version
    return dependency.is_direct and dependency.change.is_reproducible and is_known


def _lies_between(change: ResultChange, record: Semantics | None, now: Semantics) -> bool:
    if change.revision:
        return (record is not None and record.revision >= change.revision) != (now.revision >= change.revision)
    if record is None or record.version_changes != now.version_changes:
        return True
    since = change.postgresql_version
    return (record.postgresql_version >= since) != (now.postgresql_version >= since)


def _remembered(catalog: CatalogSnapshot, table: Table, texts: tuple[str, ...]) -> list[Dependency]:
    """The changes that affect some expressions, from a cache.

    The planner asks once per access path, and binding the expressions costs more than planning.
    """
    known: dict[object, tuple[object, list[Dependency]]] = catalog.derived.setdefault(Dependency, {})
    key, inputs = (table.id, texts), (table.columns, table.text_order, catalog.routines, catalog.database)
    if key not in known or known[key][0] != inputs:
        if len(known) >= _CACHE_MAX:
            known.clear()
        known[key] = inputs, _dependencies_of(catalog, table, texts)
    return known[key][1]


def _dependencies_of(catalog: CatalogSnapshot, table: Table, texts: Iterable[str]) -> list[Dependency]:
    return [one for call in _calls(catalog, table, texts) for one in _dependencies(catalog, call)]


def _calls(catalog: CatalogSnapshot, table: Table, texts: Iterable[str]) -> Iterator[Application]:
    for text in texts:
        try:
            bound = bind_table_expression(text, table, BindEnvironment(catalog=catalog, search_path=()))
        except DatabaseError:  # a broken expression must not prevent the planning of queries on the table
            continue
        yield from (node for node in walk.nodes(bound) if isinstance(node, Application))


def _dependencies(catalog: CatalogSnapshot, call: Application) -> list[Dependency]:
    row = pgdata.proc_by_oid(pgdata.without_ctype(call.proc))
    if row is not None:
        return [Dependency(one, is_direct=True) for one in RESULT_CHANGES if one.affects_call(row.proname, call)]
    text = " ".join((*_bodies(catalog, call.proc), *_words_for(call)))
    return [Dependency(one, is_direct=False) for one in RESULT_CHANGES if one.affects_text(text)]


def _words_for(call: Application) -> Iterator[str]:
    """Describe a call's collation, types and constants in the words that a function body would use for them."""
    if isinstance(call, tree.Call):
        yield from ("collate",) if call.collation else ()
        yield from ("citext" for arg in call.args if innermost(arg.type) == CITEXT)
        yield from (arg.value for arg in call.args if isinstance(arg, tree.Const) and isinstance(arg.value, str))


def _bodies(catalog: CatalogSnapshot, oid: int) -> Iterator[str]:
    """The source of a user-defined function and of all that it may call, by name or by operator, in any schema."""
    routines, pending, seen = catalog.routines, [oid], {oid}
    while pending:
        routine = routines.stored(pending.pop())
        if routine is None:
            continue
        yield routine.source
        names = {quoted.replace('""', '"') or plain.lower() for quoted, plain in _NAME.findall(routine.source)}
        called = {known.routine.id for name in names for known in routines.named(name)}
        called |= {known.routine.id for known, operator in routines.operators() if operator.name in routine.source}
        called |= set(routine.uses.others if routine.uses else ())  # renamed functions no longer match by name
        pending += sorted(called - seen)
        seen |= called
