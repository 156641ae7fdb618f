"""Maps today's tables and columns to those of a recovery point, and reports the differences as losses. PURE.

Names are matched first. A table or column without a namesake is matched by its number, which survives a rename. Two
clusters can also use the same number by chance, so such a match is reported too.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping

from shardforge.errors import QueryError
from shardforge.losses import Losses
from shardforge.tenant_data.rows import listed
from shardforge.tenant_data.schema import Names, Schema, Table
from shardforge.tenant_data.scope import Member, Scope, scope_of
from shardforge.tenant_data.survey import Risk


class Past:
    """The definitions at a recovery point."""

    def __init__(self, now: Scope, then: Schema, oids: Mapping[str, int]) -> None:
        """`oids` has the oids that the tables had in the cluster, if `then` describes copies of them."""
        self._then, self._names_now = then, {table.oid: name for name, table in now.schema.tables.items()}
        self._oids = {name: oids.get(name, table.oid) for name, table in then.tables.items()}
        self._renamed = {self._oids[name]: one for name, one in then.tables.items() if name not in now.schema.tables}

    def table(self, table: Table) -> Table | None:
        """Return the table as it was, or None if it did not exist."""
        return self._then.tables.get(table.name) or self._renamed.get(table.oid)

    def columns(self, table: Table) -> dict[str, str]:
        """Return the former name of each column that existed."""
        old = self.table(table)
        if old is None:
            return {}
        gone = {column.number: name for name, column in old.columns.items() if name not in table.columns}
        renamed = gone if self._oids[old.name] == table.oid else {}
        pairs = (
            (name, name if name in old.columns else renamed.get(one.number)) for name, one in table.columns.items()
        )
        return {name: former for name, former in pairs if former is not None}

    def pairing_key(self, table: Table) -> Names:
        """Return the columns that pair a former row with a current one. Empty if the primary key cannot do that."""
        return table.primary_key if set(table.primary_key) <= set(table.written) & self.columns(table).keys() else ()

    def relation(self, table: Table, columns: Names) -> str:
        """Return a FROM item that has the table's former rows under today's column names. Raises QueryError 55000."""
        old, former = self.table(table), self.columns(table)
        missing = [name for name in columns if name not in former]
        if old is None or missing:
            raise QueryError(
                f"the tenant's rows cannot be identified at that time: {table.name} had no {listed(missing)}",
                "55000",
                hint="Choose a later time, or leave the table unchanged with --exclude.",
            )
        selected = ", ".join(f"{listed([former[name]])} AS {listed([name])}" for name in dict.fromkeys(columns))
        return f"(SELECT {selected} FROM {old.only})"

    def scope(self, first: Member, excluded: Collection[str]) -> Scope:
        """Return the scope that today's member `first` had at the recovery point. Raises QueryError 55000."""
        self.relation(first.table, first.key)
        old, former = self.table(first.table), self.columns(first.table)
        assert old is not None, "`relation` has found it"
        return scope_of(self._then, Member(old, tuple(former[name] for name in first.key)), excluded)

    def add_differences(self, table: Table, losses: Losses) -> None:
        """Report how the table has changed since the recovery point."""
        old, former = self.table(table), self.columns(table)
        if old is None:
            losses.add(Risk.SCHEMA, f"{table.name} did not exist, so the tenant's rows in it are deleted")
            return
        found = [f"is taken to be the former {old.name}"] if old.name != table.name else []
        if old.name == table.name and self._names_now.get(self._oids[old.name], table.name) != table.name:
            found.append("gets the rows of the table that had its name")
        fate = "is reset to its default, because no primary key pairs the rows"
        if self.pairing_key(table):
            fate = "keeps its value, or gets its default in a row that returns"
        for name in table.written:
            shown, column = listed([name]), table.columns[name]
            if name not in former:
                found.append(f"has the new column {shown}, which {fate}")
                continue
            before = old.columns[former[name]]
            if former[name] != name:
                found.append(f"has the column {shown}, which is taken to be the former {listed([former[name]])}")
            elif before.number != column.number and self._oids[old.name] == table.oid:
                found.append(f"has another column {shown}, which gets the values of the one that had its name")
            if before.type != column.type:
                found.append(f"has changed {shown} from {before.type} to {column.type}, so its text is converted")
        found += [f"has lost the column {listed([name])}" for name in old.written if name not in former.values()]
        for text in found:
            losses.add(Risk.SCHEMA, f"{table.name} {text}")
