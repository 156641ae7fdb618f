"""Reads the model of a database through pg_catalog, in the same way from PostgreSQL 13 or later and from ShardForge.

The queries need no privilege, read no user rows and take no locks on user tables. Their number does not depend on the
number of tables. The statistics of a column are missing if the role may not read all its rows.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator
from typing import Any, Final, NamedTuple

from shardforge.encoding.storedtypes import kind_of
from shardforge.sql.catalog.descriptors import FIRST_USER_OID
from shardforge.sql.catalog.replication.moves import MOVE
from shardforge.sql.stored.layouts import LABEL_PROVIDER, is_shard_key_type, shard_key_names
from shardforge.tenancy.model import Activity, Column, Database, Distribution, ForeignKey, Index, Sequence, Table

type Ask = Callable[[str], Iterable[tuple[Any, ...]]]
"""Runs a query, and returns its rows."""

_USER_TABLES: Final = f"""
    pg_catalog.pg_class c JOIN pg_catalog.pg_namespace n ON n.oid = relnamespace
    WHERE relkind IN ('r', 'p') AND nspname !~ '^pg_' AND nspname NOT IN ('information_schema', '{MOVE}')"""
_OIDS: Final = f"(SELECT c.oid FROM {_USER_TABLES})"
_TABLES: Final = f"""
    SELECT c.oid, nspname, relname, relkind = 'p', relispartition, reltuples, reloptions FROM {_USER_TABLES}
    AND c.oid NOT IN (
        SELECT objid FROM pg_catalog.pg_depend WHERE classid = 'pg_catalog.pg_class'::regclass AND deptype = 'e')"""
_COLUMNS: Final = f"""
    SELECT attrelid, attnum, attname, atttypid, pg_catalog.format_type(atttypid, atttypmod), attnotnull,
        attgenerated = 'v', attcollation IN (SELECT oid FROM pg_catalog.pg_collation WHERE NOT collisdeterministic)
    FROM pg_catalog.pg_attribute WHERE attrelid IN {_OIDS} AND attnum > 0 AND NOT attisdropped ORDER BY attnum"""
_TYPES: Final = """
    SELECT oid, typname, typbasetype FROM pg_catalog.pg_type WHERE typtype IN ('d', 'e') OR typname = 'citext'"""
_POLICY_COLUMNS: Final = """
    SELECT refobjid, refobjsubid FROM pg_catalog.pg_depend JOIN pg_catalog.pg_policy p ON p.oid = objid
    WHERE classid = 'pg_catalog.pg_policy'::regclass AND refobjid = polrelid"""
_STATISTICS: Final = """
    SELECT schemaname, tablename, attname, null_frac, most_common_freqs[1] FROM pg_catalog.pg_stats
    WHERE schemaname NOT IN ('pg_catalog', 'information_schema') ORDER BY inherited DESC"""
_INDEXES: Final = f"""
    SELECT indrelid, relname, indkey::text, indnkeyatts, indisunique AND indpred IS NULL, indisprimary
    FROM pg_catalog.pg_index JOIN pg_catalog.pg_class i ON i.oid = indexrelid WHERE indrelid IN {_OIDS}"""
_FOREIGN_KEYS: Final = """
    SELECT conrelid, conname, conkey, confrelid, confkey FROM pg_catalog.pg_constraint
    WHERE contype = 'f' AND conparentid = 0"""
_SEQUENCES: Final = """
    SELECT refobjid, refobjsubid, relname, seqcache, seqmin, seqmax, seqincrement
    FROM pg_catalog.pg_sequence JOIN pg_catalog.pg_class s ON s.oid = seqrelid
    JOIN pg_catalog.pg_depend ON objid = s.oid
    WHERE classid = 'pg_catalog.pg_class'::regclass AND refclassid = classid AND deptype IN ('a', 'i')"""
_ACTIVITY: Final = """
    SELECT relid, seq_scan + coalesce(idx_scan, 0), n_tup_ins, n_tup_upd + n_tup_del, n_live_tup
    FROM pg_catalog.pg_stat_user_tables"""
_PARENTS: Final = "SELECT inhrelid, inhparent FROM pg_catalog.pg_inherits ORDER BY inhseqno"
_LABELS: Final = f"""
    SELECT nspname, label FROM pg_catalog.pg_seclabel JOIN pg_catalog.pg_namespace n ON n.oid = objoid
    WHERE provider = '{LABEL_PROVIDER}'"""
_FAMILIES: Final = {"int2": "integer", "int4": "integer", "int8": "integer", "bpchar": "text"}
"""The storage kinds whose values have the same key as the equal values of another kind."""


class _Relation(NamedTuple):
    """A table or a partition, before it is linked to the others."""

    table: Table
    names: dict[int, str]
    """Its columns, by number."""
    is_partition: bool


def read_database(ask: Ask) -> Database:
    """Read the user tables. They are consistent with each other if `ask` runs in one REPEATABLE READ transaction."""
    relations = _relations(ask)
    parents: dict[int, list[int]] = defaultdict(list)
    for child, parent in ask(_PARENTS):
        if child in relations and parent in relations:
            parents[child].append(parent)
    tops = {oid: _top(oid, relations, parents) for oid in relations}
    keys: dict[int, list[ForeignKey]] = defaultdict(list)
    for oid, name, numbers, target, target_numbers in ask(_FOREIGN_KEYS):
        if oid in relations and target in relations:
            columns, target_columns = _named(relations[oid], numbers), _named(relations[target], target_numbers)
            if all(columns + target_columns):  # a column may have been added since the columns were read
                keys[tops[oid]].append(ForeignKey(name, columns, relations[tops[target]].table.name, target_columns))
    indexes: dict[int, list[Index]] = defaultdict(list)
    for oid, name, numbers, count, unique, primary in ask(_INDEXES):
        if oid in relations:
            columns = _named(relations[oid], [int(number) for number in numbers.split()[:count]])
            indexes[oid].append(Index(name, columns, unique, primary))
    sequences: dict[int, list[Sequence]] = defaultdict(list)
    for oid, number, name, cache, low, high, step in ask(_SEQUENCES):
        if oid in relations and number in relations[oid].names:
            sequences[oid].append(Sequence(name, relations[oid].names[number], cache, (high - low) // abs(step) + 1))
    partitions: dict[int, list[Table]] = defaultdict(list)
    for oid, top in tops.items():
        if oid != top:
            partitions[top].append(relations[oid].table)
    tables = (
        relation.table._replace(
            indexes=tuple(sorted(indexes[oid])),
            foreign_keys=_distinct(keys[oid], list(relation.table.columns)),
            parents=tuple(relations[tops[parent]].table.name for parent in parents[oid]),
            partitions=tuple(partitions[oid]),
            rows=_total_rows(relation.table, partitions[oid]),
            sequences=tuple(sorted(sequences[oid])),
            activity=_total_activity(relation.table, partitions[oid]),
        )
        for oid, relation in relations.items()
        if tops[oid] == oid
    )
    defaults = {schema: tuple(shard_key_names(label.partition("=")[2])) for schema, label in ask(_LABELS)}
    return Database({table.name: table for table in tables}, defaults)


def _relations(ask: Ask) -> dict[int, _Relation]:
    """Read the tables and partitions with their columns, in the order of their names."""
    found: dict[int, _Relation] = {}
    activities = {oid: Activity(*counts) for oid, *counts in ask(_ACTIVITY)}
    for oid, schema, name, is_partitioned, is_partition, rows, pairs in sorted(ask(_TABLES), key=lambda row: row[1:3]):
        options = dict(pair.split("=", 1) for pair in pairs or ())
        table = Table(
            schema,
            name,
            {},
            rows=None if is_partitioned or rows < 0 else round(rows),
            shard_key=tuple(shard_key_names(options["shard_key"])) if "shard_key" in options else (),
            sharding=options.get("sharding", ""),
            is_partitioned=is_partitioned,
            activity=Activity() if is_partitioned else activities.get(oid, Activity()),
        )
        found[oid] = _Relation(table, {}, is_partition)
    distributions = {tuple(place): Distribution(nulls, top or 0.0) for *place, nulls, top in ask(_STATISTICS)}
    for oid, number, column in _columns(ask):
        if oid in found:
            table, names, _ = found[oid]
            distribution = distributions.get((table.schema, table.bare_name, column.name))
            table.columns[column.name], names[number] = column._replace(distribution=distribution), column.name
    return found


def _columns(ask: Ask) -> Iterator[tuple[int, int, Column]]:
    types = {oid: (name, base) for oid, name, base in ask(_TYPES)}
    in_policies = set(ask(_POLICY_COLUMNS))
    for oid, number, name, type_oid, shown, not_null, is_virtual, is_nondeterministic in ask(_COLUMNS):
        family, obstacle = _family(type_oid, types), ""
        if not family:
            obstacle = f"its type is {shown}"
        elif is_virtual or is_nondeterministic:
            obstacle = "it is a virtual column" if is_virtual else "its collation is nondeterministic"
        yield oid, number, Column(name, shown, family, not_null, obstacle, (oid, number) in in_policies)


def _family(oid: int, types: dict[int, tuple[str, int]]) -> str:
    """The family of a type, or "" if it cannot be a shard key. `types` has the domains, the enums and citext."""
    while oid in types:
        name, oid = types[oid]
        if not oid:
            return name
    # The oids of other types mean nothing outside the server that allocated them.
    if oid >= FIRST_USER_OID or not is_shard_key_type(oid):
        return ""
    return _FAMILIES.get(kind_of(oid), kind_of(oid))


def _top(oid: int, relations: dict[int, _Relation], parents: dict[int, list[int]]) -> int:
    """The table that a partition belongs to, or the table itself."""
    while relations[oid].is_partition and parents[oid]:
        oid = parents[oid][0]
    return oid


def _named(relation: _Relation, numbers: Iterable[int]) -> tuple[str, ...]:
    return tuple(relation.names.get(number, "") for number in numbers)


def _distinct(keys: list[ForeignKey], columns: list[str]) -> tuple[ForeignKey, ...]:
    """Order foreign keys like their columns, and keep one of those that each partition declares for itself."""
    by_meaning = {key[1:]: key for key in sorted(keys, reverse=True)}
    return tuple(sorted(by_meaning.values(), key=lambda key: ([columns.index(name) for name in key.columns], key)))


def _total_rows(table: Table, partitions: list[Table]) -> int | None:
    known = [one.rows for one in (table, *partitions) if one.rows is not None]
    return sum(known) if known else None


def _total_activity(table: Table, partitions: list[Table]) -> Activity:
    return Activity(*map(sum, zip(*(one.activity for one in (table, *partitions)), strict=True)))
