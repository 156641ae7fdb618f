"""Replaces a tenant's rows with those of a recovery point.

The former rows are first *staged*: copied into temporary tables of the cluster, which locks nothing. One transaction
then deletes the rows that differ from the staged ones, and inserts the staged rows that are missing. So only changed
rows are written, and unique values that have moved between the tenant's rows never collide.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import NamedTuple

from shardforge.errors import QueryError
from shardforge.losses import Losses
from shardforge.migration.rows import copy_lines
from shardforge.migration.servers import Connection
from shardforge.tenant_data import survey
from shardforge.tenant_data.changing import UNCHANGED, Change
from shardforge.tenant_data.past import Past
from shardforge.tenant_data.rows import TenantRows, advancing, equal, listed
from shardforge.tenant_data.schema import ForeignKey, Names, read_schema
from shardforge.tenant_data.scope import Member, shard_key_of
from shardforge.tenant_data.survey import Counts, Operand, Risk


class Stage(NamedTuple):
    """The temporary table that holds a member's former rows."""

    name: str
    columns: Names
    """The member's writable columns that existed at the recovery point."""
    key: Names
    """The columns that pair a staged row with a current one. Without them, all rows are replaced."""
    drawn: dict[str, str]
    """For each column with a sequence, the condition that the sequence had reached the value of row `t`."""


class Restore:
    """One tenant's restore: `stage`, and then `apply`."""

    def __init__(self, connection: Connection, operand: Operand, tenant: TenantRows, losses: Losses) -> None:
        self._connection, self._operand, self._tenant, self._losses = connection, operand, tenant, losses
        self._change = Change(connection, operand, tenant, losses)
        self._stages: dict[str, Stage] = {}

    def stage(self, source: Connection, oids: Mapping[str, int], current: Counts) -> Counts:
        """Copy the former rows from `source`, and return their counts. Raises DatabaseError. See `Past` for `oids`."""
        scope, losses = self._tenant.scope, self._losses
        past = Past(scope, read_schema(source), oids)
        former = self._tenant._replace(relation=past.relation)
        existing = {name: member for name, member in scope.members.items() if past.table(member.table)}
        counts = {name: survey.count(source, former.of(member)) for name, member in existing.items()}
        if not any(counts.values()):
            raise QueryError("the tenant had no rows at that time", "P0002", hint=UNCHANGED)
        for name, member in scope.members.items():
            if current[name] or counts.get(name):
                past.add_differences(member.table, losses)
        survey.add_guesses(self._tenant, current, losses)
        survey.add_guesses(self._tenant, counts, losses)
        survey.add_large_objects(self._connection, self._tenant, losses)
        self._add_omissions(source, past)
        survey.check(losses, UNCHANGED)
        for name, member in existing.items():
            if counts[name]:
                self._stages[name] = self._copy(source, past, member, f"pg_temp.stage_{len(self._stages)}")
        return counts

    def _add_omissions(self, source: Connection, past: Past) -> None:
        """Report what the tenant had at the recovery point, but does not get back."""
        scope = self._tenant.scope
        then = past.scope(shard_key_of(scope.schema, self._operand.table), self._operand.excluded)
        former = TenantRows(then, self._tenant.values)
        restored = {old.name for member in scope.members.values() if (old := past.table(member.table))}
        for name, member in then.members.items():
            if name not in restored and survey.count(source, former.of(member)):
                self._losses.add(Risk.SCHEMA, f"{name} is no longer one of the tenant's tables, so it is not restored")
        survey.add_large_objects(source, former, self._losses)
        survey.add_unowned_rows(source, former, self._losses)

    def _copy(self, source: Connection, past: Past, member: Member, name: str) -> Stage:
        table, old, names = member.table, past.table(member.table), past.columns(member.table)
        assert old is not None, "it had rows"
        columns = tuple(column for column in table.written if column in names)
        key = past.pairing_key(table)
        self._change.execute(f"CREATE TEMP TABLE {name} AS SELECT {listed(columns)} FROM {table.only} WITH NO DATA")
        if key:
            self._change.execute(f"ALTER TABLE {name} ADD PRIMARY KEY ({listed(key)})")
        rows = self._tenant._replace(relation=past.relation).of(member, columns)
        with source.cursor().copy(f"COPY (SELECT {listed(columns, 't')} FROM {rows}) TO STDOUT".encode()) as lines:
            copy_lines(lines, self._connection, name)
        drawn = {}
        for column in table.numbered:
            if column in names and (sequence := old.columns[names[column]].sequence):
                [(last, ascends)] = source.execute(
                    f"SELECT last_value, seqincrement > 0 FROM {sequence.replace('%', '%%')}, pg_sequence"
                    " WHERE seqrelid = %s::regclass".encode(),
                    [sequence],
                )
                drawn[column] = f"{listed([column], 't')} {'<=' if ascends else '>='} {last}"
        return Stage(name, columns, key, drawn)

    def apply(self) -> tuple[Counts, Counts]:
        """Replace the rows in one transaction, and return the numbers of deleted and of inserted rows."""
        return self._change.run(self._replace)

    def _replace(self) -> tuple[Counts, Counts]:
        change, members = self._change, self._tenant.scope.members
        change.check_incoming(self._vanishing)
        kept = {name: self._keep_new_columns(members[name], stage) for name, stage in self._stages.items()}
        deleted = change.delete(self._differing)
        inserted = {name: self._insert(members[name], stage, kept[name]) for name, stage in self._stages.items()}
        change.check_outgoing({name for name in members if deleted[name] or inserted.get(name)})
        change.execute("SET CONSTRAINTS ALL IMMEDIATE; SET LOCAL search_path = ''")
        for name, stage in self._stages.items():
            for column, was_drawn in stage.drawn.items():  # in case the sequence has been restarted
                change.execute(advancing(members[name].table, column, f"{stage.name} t WHERE {was_drawn}"))
        return deleted, inserted

    def _vanishing(self, key: ForeignKey) -> str:
        stage = self._stages.get(key.target.root)
        if stage is None or not set(key.target_columns) <= set(stage.columns):
            return ""
        return f" AND NOT EXISTS (SELECT FROM {stage.name} s WHERE {equal(key.target, 's', key.target_columns, 'tp')})"

    def _differing(self, member: Member) -> str:
        stage = self._stages.get(member.table.name)
        if stage is None or not stage.key:
            return ""
        # Rows are compared as text, because some types have no equality, and that of others ignores details.
        texts = (f"ROW({listed(stage.columns, alias)})::pg_catalog.text" for alias in "st")
        is_same = f"{equal(member.table, 's', stage.key, 't')} AND {' OPERATOR(pg_catalog.=) '.join(texts)}"
        return f" AND NOT EXISTS (SELECT FROM {stage.name} s WHERE {is_same})"

    def _keep_new_columns(self, member: Member, stage: Stage) -> Names:
        """Save the current values of the columns that are newer than the recovery point, and return those columns."""
        added = tuple(name for name in member.table.written if name not in stage.columns) if stage.key else ()
        if added:
            rows = f"SELECT {listed(stage.key + added, 't')} FROM {self._tenant.of(member)}{self._differing(member)}"
            self._change.execute(f"CREATE TEMP TABLE {stage.name}_kept ON COMMIT DROP AS {rows}")
        return added

    def _insert(self, member: Member, stage: Stage, kept: Names) -> int:
        table, inserted = member.table, 0
        into = f"INSERT INTO {table.name} ({listed(stage.columns)}"
        select = f") OVERRIDING SYSTEM VALUE SELECT {listed(stage.columns, 's')}"
        if kept:
            rows = f"{stage.name} s JOIN {stage.name}_kept k ON {equal(table, 's', stage.key, 'k')}"
            inserted = self._change.execute(f"{into}, {listed(kept)}{select}, {listed(kept, 'k')} FROM {rows}")
        # A key that another tenant has taken counts as missing, so the insert fails with 23505.
        present = f"SELECT FROM {self._tenant.of(member)} AND {equal(table, 's', stage.key, 't')}"
        missing = f" WHERE NOT EXISTS ({present})" if stage.key else ""
        return inserted + self._change.execute(f"{into}{select} FROM {stage.name} s{missing}")
