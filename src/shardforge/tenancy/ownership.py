"""Chooses the table whose rows are the tenants, and says how the rows of every other table belong to them. PURE.

A table either has a *tenant column*, or reaches a table that has one through foreign keys, or is *shared*.
docs/internals/advice.md explains the rules.
"""

from __future__ import annotations

import heapq
from collections import Counter, defaultdict
from collections.abc import Iterator
from typing import Final, NamedTuple

from shardforge.errors import QueryError
from shardforge.tenancy.model import Database, ForeignKey, Table
from shardforge.tenancy.naming import Kind, Stem, is_incidental, is_named_after, kind_of, names_tenant, stem_of
from shardforge.tenancy.references import Holder, Place, References

FEW_ROWS: Final = 20
"""A table with fewer rows is more likely a list of constants than the tenants, unless its name says otherwise."""
_WEAK: Final = 0.25
_RIVALS_MAX: Final = 3
_DETOUR: Final = 100
"""The length of a nullable foreign key, in the search for the shortest path."""


class Tenancy(NamedTuple):
    """How the rows of a database belong to tenants. The tables in neither `columns` nor `paths` are shared."""

    root: str | None
    """The tenant table, or None if the tenants have a column but no table."""
    key: str
    """The column of the tenant table that the others refer to, or else their most common name."""
    family: str
    """The family of its type. A tenant column of another family cannot be colocated with the others."""
    columns: dict[str, Holder]
    """The tenant column of each table that has one, including the tenant table."""
    paths: dict[str, ForeignKey]
    """For a table without that column, the foreign key to a table in `columns`, or to one in `paths` that is nearer."""
    rivals: tuple[str, ...]
    """The next best guesses at the tenant table."""


class _Candidate(NamedTuple):
    root: str | None
    key: str
    family: str
    kind: Kind
    columns: dict[str, Holder]
    evidence: dict[str, float]
    """How strongly each table other than the root suggests that this is the tenant."""


def tenancy_of(database: Database, named: str | None = None) -> Tenancy | None:
    """Infer the tenancy, or return None if the schema suggests none.

    `named` overrides the guess with the name of the tenant table, or of the tenant column if there is no such table.
    Raises: 42P01, 42P09 or 42P10 if that name is unknown, is ambiguous, or belongs to a table without a suitable key.
    """
    references = References(database)
    rivals: list[str] = []
    if named is None:
        ranked = sorted(_plausible(database, references), key=lambda one: _rank(database, one), reverse=True)
        if not ranked:
            return None
        best = _outermost(database, ranked)
        rivals = [one.root for one in ranked if one.root and one.root != best.root]
    else:
        best = _named(database, references, named)
    paths = _paths(database, best)
    if named is None and not _is_central(database, best, len(paths)):
        return None
    return Tenancy(best.root, best.key, best.family, best.columns, paths, tuple(rivals[:_RIVALS_MAX]))


# ---- candidates --------------------------------------------------------------------------------------


def _named(database: Database, references: References, text: str) -> _Candidate:
    table = database.table_named(text)
    if table is not None:
        keys = sorted(_keys(table), key=lambda key: -references.referrers(Place(table.name, key)))
        if not keys:
            hint = "Name the column that the other tables use for the tenant instead."
            raise QueryError(f"table {table.name} has no unique key of one column", "42P10", hint=hint)
        return _rooted(database, references, table, keys[0], is_tenant=True)
    if stem_of(text) not in references.loose or not any(text in one.columns for one in database.tables.values()):
        raise QueryError(f'table "{text}" does not exist', "42P01")
    return _rootless(database, references, stem_of(text))


def _keys(table: Table) -> list[str]:
    """The columns that are unique by themselves, beginning with the primary key."""
    unique = (index.columns for index in table.indexes if index.unique)
    return list(dict.fromkeys(key[0] for key in (table.primary_key, *unique) if len(key) == 1 and key[0]))


def _plausible(database: Database, references: References) -> Iterator[_Candidate]:
    """Yield the keys that enough tables hold."""
    found = [
        _rooted(database, references, table, key, is_tenant=kind_of(stem_of(table.bare_name)) is Kind.TENANT)
        for name, table in database.tables.items()
        for key in _keys(table)
        if references.is_origin(Place(name, key)) and not table.parents
        if references.referrers(Place(name, key)) or _is_own_key(table, key)
    ]
    claimed = {Place(name, holder.column) for one in found for name, holder in one.columns.items()}
    for stem, places in references.loose.items():
        if len(stem) == 1 and kind_of(stem) in (Kind.TENANT, Kind.CUSTOMER) and claimed.isdisjoint(places):
            found.append(_rootless(database, references, stem))
    for one in found:
        is_common = one.kind is not Kind.LOOKUP and sum(weight > _WEAK for weight in one.evidence.values()) > 1
        if is_common or (one.evidence and _is_evident(database, one)):
            yield one


def _is_own_key(table: Table, key: str) -> bool:
    """Whether a column is the primary key, and is not named after another table like `settings.tenant_id`."""
    return table.primary_key == (key,) and (not stem_of(key) or is_named_after(key, table.bare_name))


def _rooted(database: Database, references: References, root: Table, key: str, *, is_tenant: bool) -> _Candidate:
    # A table that has a tenant_id of its own, such as the companies of a CRM, is not what that name refers to.
    is_synonym = is_tenant and all(stem_of(name) != ("tenant",) for name in root.columns)
    holders = references.holders_of(root, key, [("tenant",)] if is_synonym else [])
    columns, evidence = _tenant_columns(database, holders, root, root.columns[key].family)
    columns[root.name] = Holder(key, None, is_declared=True)
    # Tables may call an `account` their `tenant_id`.
    is_called_tenant = 2 * sum(names_tenant(holder.column) for holder in columns.values()) > len(columns)
    kind = Kind.TENANT if is_called_tenant else kind_of(stem_of(root.bare_name))
    return _Candidate(root.name, key, root.columns[key].family, kind, columns, evidence)


def _rootless(database: Database, references: References, stem: Stem) -> _Candidate:
    columns = (database.tables[table].columns[name] for table, name in references.loose[stem])
    [((key, family), _)] = Counter((column.name, column.family) for column in columns).most_common(1)
    holders = references.holders_named(stem)
    return _Candidate(None, key, family, kind_of(stem), *_tenant_columns(database, holders, None, family))


def _tenant_columns(
    database: Database, holders: dict[Place, Holder], root: Table | None, family: str
) -> tuple[dict[str, Holder], dict[str, float]]:
    """Choose at most one holder in each table but the root, and weigh it."""
    counts = Counter(place.column for place in holders)
    by_table: dict[str, list[tuple[bool, float, bool, int, Holder]]] = defaultdict(list)
    for place, holder in holders.items():
        table = database.tables[place.table]
        is_named = holder.source is None or names_tenant(place.column)
        is_named = is_named or (root is not None and is_named_after(place.column, root.bare_name))
        is_usual = is_named or (counts[place.column] > 1 and 2 * counts[place.column] >= len(holders))
        if table is not root and (weight := _weight(table, place.column, is_usual=is_usual)):
            fits, position = table.columns[place.column].family == family, list(table.columns).index(place.column)
            by_table[place.table].append((fits, weight, holder.is_declared, -position, holder))
    best = {name: max(choices) for name, choices in sorted(by_table.items())}
    return {name: choice[-1] for name, choice in best.items()}, {name: choice[1] for name, choice in best.items()}


def _weight(table: Table, name: str, *, is_usual: bool) -> float:
    """How strongly a column suggests that it names its row's owner. 0 means that it is a mere reference."""
    column = table.columns[name]
    if table.shard_key == (name,):
        return 8.0
    scopes = [index.columns for index in table.indexes if index.unique] + [key.columns for key in table.foreign_keys]
    is_scope = any(len(columns) > 1 and columns[0] == name for columns in scopes)
    if not column.in_policy and (is_incidental(name) or not (is_usual or column.not_null)):
        return 0.0
    if _is_link(table):  # its unique key begins with one of the two sides, whatever they are
        return _WEAK if is_usual else _WEAK / 2
    return (1.0 if is_usual else _WEAK) * (1.0 if column.not_null else 0.5) + is_scope + 2 * column.in_policy


def _is_link(table: Table) -> bool:
    """Whether a table only connects the rows of two others, like that of a many-to-many field."""
    referring = {column for key in table.foreign_keys for column in key.columns}
    return len(table.foreign_keys) == len(referring) == 2 and table.columns.keys() <= {*referring, *table.primary_key}


# ---- choosing ----------------------------------------------------------------------------------------


def _colocated(database: Database, one: _Candidate) -> int:
    """The number of tables that already have this shard key, or 0 if no two of them do."""
    count = sum(database.tables[name].shard_key == (holder.column,) for name, holder in one.columns.items())
    return count if count > 1 else 0


def _is_evident(database: Database, one: _Candidate) -> bool:
    """Whether the schema itself calls a candidate the tenant, or is already sharded by it."""
    return one.kind is Kind.TENANT or _colocated(database, one) > 0


def _rank(database: Database, one: _Candidate) -> tuple[int, float]:
    score = one.kind.value * sum(one.evidence.values())
    if one.root and one.kind.value <= Kind.UNKNOWN.value:
        root = database.tables[one.root]
        is_short = root.rows is not None and 0 < root.rows < FEW_ROWS
        if is_short or one.key == "code" or root.columns[one.key].type == "smallint":
            score *= _WEAK
    return _colocated(database, one), score


def _outermost(database: Database, ranked: list[_Candidate]) -> _Candidate:
    """The best candidate, or the one that its rows belong to in turn, as users or projects do to an organization."""
    best, others = ranked[0], ranked[1:]
    while not _colocated(database, best):
        owner = next((one for one in others if _contains(database, one, best)), None)
        if owner is None:
            break
        others.remove(owner)
        best = owner
    return best


def _contains(database: Database, outer: _Candidate, inner: _Candidate) -> bool:
    if outer.evidence.get(inner.root or "", 0.0) <= _WEAK or outer.kind.value < inner.kind.value:
        return False
    # Otherwise `outer` is only an attribute of the tenants, like their industry.
    return outer.kind is Kind.TENANT or _rank(database, outer)[1] >= _WEAK * _rank(database, inner)[1]


def _is_central(database: Database, best: _Candidate, reaching: int) -> bool:
    """Whether a candidate is the tenant, and not just the most referenced table of one corner of the schema."""
    if _is_evident(database, best):
        return True
    referenced = {key.target for table in database.tables.values() for key in table.foreign_keys}
    connected = sum(bool(table.foreign_keys) or name in referenced for name, table in database.tables.items())
    return 3 * (len(best.columns) + reaching) >= connected


def _paths(database: Database, tenant: _Candidate) -> dict[str, ForeignKey]:
    """Find the shortest path from each other table to a tenant column, by Dijkstra's algorithm."""
    incoming: dict[str, list[tuple[str, int]]] = defaultdict(list)
    for name, table in database.tables.items():
        for position, key in enumerate(table.foreign_keys):
            # `_weight` has already found that such a key is a mere reference.
            if (key.target, key.target_columns) != (tenant.root, (tenant.key,)):
                incoming[key.target].append((name, position))
    paths: dict[str, ForeignKey] = {}
    reached: set[str] = set()
    queue = [(0, -1, name) for name in sorted(tenant.columns)]
    while queue:
        length, position, name = heapq.heappop(queue)
        if name in reached:
            continue
        reached.add(name)
        if position >= 0:
            paths[name] = database.tables[name].foreign_keys[position]
        for child, number in incoming[name]:
            table = database.tables[child]
            columns = table.foreign_keys[number].columns
            if not any(map(is_incidental, columns)):
                is_required = all(table.columns[column].not_null for column in columns)
                heapq.heappush(queue, (length + (1 if is_required else _DETOUR), number, child))
    return dict(sorted(paths.items()))
