"""Fills in the descriptor fields that record how a table's keys and stored expression results were produced.

Stored keys and values stay valid only while they would be computed the same way again. For example, an index on text
becomes stale if a new ICU library sorts differently. DDL that creates or rebuilds an index, a generated column or a
partition key therefore records three things, from which stale data is detected later:
- The order: the collation order of text, with a digest of the ICU library that implements it.
- The key revision: the release whose key encoding was used.
- The `Semantics`: the release and PostgreSQL version whose function results were used.
"""

from __future__ import annotations

from collections.abc import Iterable

from msgspec.structs import replace

from shardforge.encoding.storedtypes import RECORD_OIDS
from shardforge.errors import unsupported
from shardforge.sql.bind import tree, walk
from shardforge.sql.catalog.collations import column_order, is_nondeterministic, order_of
from shardforge.sql.catalog.descriptors import Column, Table, fields_of
from shardforge.sql.catalog.expressions.form import sql_of
from shardforge.sql.catalog.indexes import Index, IndexColumn
from shardforge.sql.catalog.keyspace import equality_positions, has_older_row_keys, is_misplaced
from shardforge.sql.catalog.operator_classes import registered_class
from shardforge.sql.catalog.partitioning import Partitioning
from shardforge.sql.catalog.sharing.libraries import expressions_of, has_unchecked_expressions
from shardforge.sql.catalog.sharing.semantics import Semantics, storable_revision
from shardforge.sql.ddl import expressions
from shardforge.sql.ddl.context import Ddl
from shardforge.sql.opclasses.registry import can_be_grouped, has_key_form
from shardforge.sql.opclasses.terms import needs_sorted_terms
from shardforge.sql.stored import staleness
from shardforge.sql.stored.definitions import collation_below
from shardforge.sql.types.collation.orders import is_icu_order, recorded, without_digest
from shardforge.sql.types.collation.values import names_in
from shardforge.versions import ClusterVersion, too_early


def _order_of_part(ddl: Ddl, table: Table, part: IndexColumn) -> str:
    """The deterministic collation order that an index column requires."""
    if part.operator_class.endswith("_pattern_ops"):
        return ""
    return column_order(part.collation or collation_below(table, part), part.type_oid, ddl.catalog.database.text_order)


def new_key_revision(ddl: Ddl) -> int:
    """The `key_revision` to record for new keys of a type whose encoding has changed between releases."""
    return storable_revision(ddl.store.coordinator.cluster_version)


def with_key_revision(ddl: Ddl, part: IndexColumn) -> IndexColumn:
    """Return an index column marked with the current key encoding."""
    part = replace(part, key_revision=0)
    return replace(part, key_revision=new_key_revision(ddl)) if part.has_older_keys else part


def with_new_row_keys(ddl: Ddl, table: Table, primary: Index) -> Index:
    """Mark a primary index with the current key encoding.

    Row keys also contain the shard key. If the changed encoding affects only a shard key column that is not in the
    index, the revision is recorded on the index's last column, which is the hidden row number.
    """
    primary = replace(primary, columns=tuple(with_key_revision(ddl, part) for part in primary.columns))
    if not has_older_row_keys(replace(table, indexes=(primary,))):
        return primary
    *others, last = primary.columns
    return replace(primary, columns=(*others, replace(last, key_revision=new_key_revision(ddl))))


def new_semantics(ddl: Ddl, table: Table, part: Index | Column | Table) -> Semantics | None:
    """The `Semantics` to record for values that are computed now from the expressions of `part`."""
    if not storable_revision(ddl.store.coordinator.cluster_version):
        return None
    return staleness.record_for(ddl.catalog, table, staleness.expressions_of(part))


def with_current_key_metadata(ddl: Ddl, table: Table, partitioning: Partitioning) -> Partitioning:
    """Mark a partition key with the current key encoding and the current semantics of its expressions."""
    revision = new_key_revision(ddl)
    columns = tuple(replace(one, key_revision=revision) if one.has_older_keys else one for one in partitioning.columns)
    semantics = new_semantics(ddl, table, replace(table, partitioning=partitioning))
    return replace(partitioning, columns=columns, semantics=semantics)


def with_order(ddl: Ddl, table: Table, part: IndexColumn, method: str = "btree") -> IndexColumn:
    """Return an index column with the collation order and key encoding that new entries use."""
    collation, part = part.collation or collation_below(table, part), with_key_revision(ddl, part)
    needs_sort_keys = method in ("btree", "hash") and part.expression is None and is_nondeterministic(collation)
    if needs_sort_keys:
        sort_keys, digest = without_digest(recorded(order_of(collation)))
        return replace(part, sort_keys=sort_keys, order="", digest=digest)
    order, digest = without_digest(recorded(_order_of_part(ddl, table, part) if method in ("btree", "brin") else ""))
    return replace(part, sort_keys="", order=order, digest=digest)


def check_nondeterministic(ddl: Ddl, table: Table, index: Index) -> None:
    """Raise 0A000 for a constraint that cannot support the nondeterministic collation of its columns."""
    if (
        index.name
        and (index.admits_once or index.exclusion)
        and _has_loose_field(ddl, [p.type_oid for p in index.columns])
    ):
        raise unsupported("a key over rows that have a field with a nondeterministic collation")
    loose = [part for part in index.columns if is_nondeterministic(part.collation or collation_below(table, part))]
    if not loose or not index.name:
        return
    if index.exclusion:
        raise unsupported("an exclusion constraint over a column with a nondeterministic collation")
    if index.deferrable:
        raise unsupported("a deferrable key over a column with a nondeterministic collation")
    if index.unique and any(part.expression is not None for part in loose):
        raise unsupported("a unique index over an expression with a nondeterministic collation")


def _has_loose_field(ddl: Ddl, types: Iterable[int]) -> bool:
    """Whether any of these row types has a field with a nondeterministic collation, at any depth.

    Keys compare row values bytewise, so they cannot honor that collation.
    """
    rows = [ddl.catalog.row_type(oid & ~1) for oid in types if oid in RECORD_OIDS]
    fields = [field for row in rows if row is not None for field in fields_of(row)]
    return any(is_nondeterministic(field.collation) or _has_loose_field(ddl, (field.type_oid,)) for field in fields)


def expression_orders(ddl: Ddl, table: Table, index: Index) -> tuple[str, ...]:
    """The ICU orders that an index's expressions and predicate use on this node, in their recorded form."""
    found: set[str] = set()
    for text in expressions_of(index):
        for node in walk.nodes(expressions.bind(ddl, table, text)):
            if isinstance(node, tree.CollationKey):
                found.update(names_in(node.fields))
            if isinstance(node, tree.CollationKey | tree.CollatedCall | tree.MinMax):
                found.update(names_in(node.order))
    return tuple(sorted(map(recorded, filter(is_icu_order, found))))


def renewed(ddl: Ddl, table: Table, index: Index) -> Index:
    """Return an index with the fields that describe its entries set as for a fresh build on this node."""
    if not index.name and not index.extended:
        return with_new_row_keys(ddl, table, index)
    columns = tuple(with_order(ddl, table, part, index.method) for part in index.columns)
    if index.extended:
        return replace(index, columns=columns)
    columns = _with_layout(ddl, table, replace(index, columns=columns))
    fresh = with_placement(
        table, replace(index, columns=columns, computed_by=None, semantics=new_semantics(ddl, table, index))
    )
    orders = expression_orders(ddl, table, fresh)
    return replace(fresh, computed_by=orders) if orders or has_unchecked_expressions(table, fresh) else fresh


def _with_layout(ddl: Ddl, table: Table, index: Index) -> tuple[IndexColumn, ...]:
    """Return an index's columns with the fields that `index_layout` reads. Raises: 55000 if a node of 0.6.0 may run."""
    is_gin, equal = index.method == "gin", equality_positions(index)
    named = [registered_class(index.method, part) for part in index.columns]
    has_terms = [one is not None and one.many_keys for one in named]
    if index.exclusion:  # a row's entries must change with its values, which only digests ensure for lossy keys
        lossy = [at for at, one in enumerate(named) if one is not None and not one.is_lossless]
        repeated = len(named) if is_gin or any(not has_terms[at] or at not in equal for at in lossy) else 0
    else:
        repeated = (*has_terms[:-1], True).index(True) if is_gin or any(has_terms) else 0
    is_upgraded = ddl.store.coordinator.cluster_version >= ClusterVersion.V0_7
    may_group = index.method in ("gist", "spgist", "brin")
    columns = []
    for at, part in enumerate(index.columns):
        oid = part.type_oid
        has_keys = named[at] is not None or has_key_form(oid, index.method)
        single_key = at in equal if has_terms[at] else not is_gin and (any(has_terms) or not has_keys)
        if not is_upgraded and (single_key or (repeated and index.exclusion)):
            raise too_early(f'the combination of operator classes in index "{index.name}"', ClusterVersion.V0_7)
        # An exclusion constraint's guard keys must not depend on the index layout.
        grouped = (
            may_group and can_be_grouped(oid) and at not in equal and part.column_id not in table.sharding.shard_key
        )
        may_group = may_group and not grouped
        sorted_terms = is_gin and named[at] is None and needs_sorted_terms(oid)
        is_repeated = is_upgraded and at < repeated  # a GIN index also works without digests
        columns.append(
            replace(part, grouped=grouped, sorted_terms=sorted_terms, single_key=single_key, repeated=is_repeated)
        )
    return tuple(columns)


def with_placement(table: Table, index: Index) -> Index:
    """Set `scattered`, which distributes an index's entries by their own hash instead of by the shard key.

    This is needed if rows with different shard keys can conflict in the index.
    """
    return replace(index, scattered=is_misplaced(table, replace(index, scattered=False)))


def first_text_order(ddl: Ddl, collations: Iterable[str]) -> str | None:
    """The `text_order` of a new table whose columns have these collations."""
    default = ddl.catalog.database.text_order
    return default if default or any(map(order_of, collations)) else None


def with_text_order(ddl: Ddl, before: Table, after: Table) -> Table:
    """Return `after`, with a `text_order` if this change is the first to make its expressions depend on one."""
    if after.text_order is not None:
        return after
    return replace(after, text_order="") if _matters(ddl, after) and not _matters(ddl, before) else after


def _matters(ddl: Ddl, table: Table) -> bool:
    """Whether setting `text_order` would change the meaning of a stored expression."""
    other = replace(table, text_order="")
    return any(expressions.bind(ddl, table, text) != expressions.bind(ddl, other, text) for text in _collated(table))


def _collated(table: Table) -> list[str]:
    """The stored expressions that a collation may affect."""
    parts = [part for index in table.indexes for part in index.columns]
    texts = [
        *(column.generated for column in table.columns if not column.dropped),
        *(check.expression for check in table.checks),
        *(index.predicate for index in table.indexes),
        *(part.expression for part in parts),
        *(part.expression for part in (table.partitioning.columns if table.partitioning else ())),
    ]
    has_collation = any(column.collation for column in table.columns)
    return [text for text in texts if text and (has_collation or " COLLATE " in sql_of(text))]
