"""Writes the SQL that selects one tenant's rows. PURE.

Operators and functions are qualified, so the text means the same under any `search_path`. In each statement, the
member's row has the alias `t`.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import NamedTuple

from shardforge.sql.catalog.quoting import quote_identifier, quote_literal
from shardforge.tenant_data.schema import ForeignKey, Names, Table
from shardforge.tenant_data.scope import Member, Scope


def listed(columns: Iterable[str], alias: str = "") -> str:
    """Return a list of columns, each qualified by the alias if there is one."""
    return ", ".join(f"{alias}{'.' if alias else ''}{quote_identifier(name)}" for name in columns)


def equal(table: Table, alias: str, columns: Names, other: str, others: Names = ()) -> str:
    """Return the condition that columns of the table equal those of another row, by default of the same names."""
    return " AND ".join(
        f"{listed([name], alias)} {table.columns[name].equals} {listed([theirs], other)}"
        for name, theirs in zip(columns, others or columns, strict=True)
    )


def refers(key: ForeignKey, alias: str, target_alias: str) -> str:
    """Return the join condition of a foreign key."""
    return equal(key.target, target_alias, key.target_columns, alias, key.columns)


def are_null(columns: Names, alias: str, joint: str) -> str:
    """Return the condition that any (`OR`) or all (`AND`) of the columns are NULL."""
    return "(" + f" {joint} ".join(f"{listed([name], alias)} IS NULL" for name in columns) + ")"


def advancing(table: Table, column: str, rows: str) -> str:
    """Return statements that move a column's sequence past the values of `rows`, unless it is already there.

    A process may have cached such values even then. An ALTER SEQUENCE empties the caches without the risk of moving the
    position back, and is rolled back at once, so that other tenants do not wait for the commit. PostgreSQL skips it:
    there it would empty no cache, and would wait for every transaction that has used the sequence.
    """
    sequence = table.columns[column].sequence
    name, value = quote_literal(sequence), listed([column], "t")
    emptying = (
        "BEGIN IF seqcache > 1 AND pg_catalog.current_setting('server_version') LIKE '%ShardForge%'"
        f" FROM pg_catalog.pg_sequence WHERE seqrelid = {name}::regclass THEN"
        f" ALTER SEQUENCE {sequence} CACHE 1; RAISE EXCEPTION 'undo'; END IF;"
        " EXCEPTION WHEN raise_exception THEN NULL; END"
    )
    return (
        "SELECT pg_catalog.setval(seqrelid, edge) FROM pg_catalog.pg_sequence,"
        f" (SELECT min({value})::int8 AS low, max({value})::int8 AS high FROM {rows}) r, {sequence} s,"
        " LATERAL (SELECT CASE WHEN seqincrement > 0 THEN high ELSE low END AS edge) e"
        f" WHERE seqrelid = {name}::regclass AND edge BETWEEN seqmin AND seqmax"
        " AND (edge = last_value AND NOT is_called OR edge <> last_value AND (edge > last_value) = (seqincrement > 0))"
        f";\nDO {quote_literal(emptying)}"
    )


def _as_defined(table: Table, _columns: Names) -> str:
    return table.only


class TenantRows(NamedTuple):
    """The rows of one tenant in a database."""

    scope: Scope
    values: Names
    """The text of each column of the tenant's key."""
    relation: Callable[[Table, Names], str] = _as_defined
    """Returns the FROM item that has these columns of a table. At a recovery point they may have other names."""

    def of(self, member: Member, columns: Names = ()) -> str:
        """Return the text after FROM that reads these columns of the tenant's rows. It ends in a condition."""
        return f"{self.relation(member.table, columns + _deciding(member))} t WHERE {self.condition(member)}"

    def condition(self, member: Member, alias: str = "t") -> str:
        """Return the condition that a row of the member is the tenant's. For another row it is false or NULL."""
        if member.key:
            return " AND ".join(
                f"{listed([name], alias)} {member.table.columns[name].equals} {quote_literal(value)}"
                for name, value in zip(member.key, self.values, strict=True)
            )
        owned = [self.refers_to_tenant(key, alias) for key in member.owners]
        if len(owned) == 1 or all(key.is_required for key in member.owners):
            return " AND ".join(owned)
        nulls = [are_null(key.columns, alias, "OR") for key in member.owners]
        each = " AND ".join(f"({null} OR {one})" for null, one in zip(nulls, owned, strict=True))
        return f"NOT ({' AND '.join(nulls)}) AND {each}"

    def refers_to_tenant(self, key: ForeignKey, alias: str = "t", more: str = "") -> str:
        """Return the condition that a row refers to a row of the tenant, which `more` can name as `alias` + `p`."""
        target, inner = self.scope.members[key.target.root], f"{alias}p"
        relation = self.relation(key.target, key.target_columns + _deciding(target))
        where = f"{refers(key, alias, inner)} AND {self.condition(target, inner)}{more}"
        return f"EXISTS (SELECT FROM {relation} {inner} WHERE {where})"

    def outsiders(self, key: ForeignKey, more: str = "") -> str | None:
        """Like `of`, for the rows that are not the tenant's but refer to it. None if the definitions rule that out."""
        member, target = self.scope.members.get(key.table.root), self.scope.members.get(key.target.root)
        if target is None or (member is not None and _stays_within(key, member, target)):
            return None
        relation = self.relation(key.table, key.columns + (_deciding(member) if member else ()))
        foreign = f" AND ({self.condition(member)}) IS NOT TRUE" if member else ""
        return f"{relation} t WHERE {self.refers_to_tenant(key, 't', more)}{foreign}"


def _deciding(member: Member) -> Names:
    return member.key + tuple(name for key in member.owners for name in key.columns)


def _stays_within(key: ForeignKey, member: Member, target: Member) -> bool:
    """Whether a row that refers to a tenant's row by this key always belongs to that tenant."""
    pairs = set(zip(key.columns, key.target_columns, strict=True))
    if member.key and target.key:
        return set(zip(member.key, target.key, strict=True)) <= pairs
    return member.owners == (key,)
