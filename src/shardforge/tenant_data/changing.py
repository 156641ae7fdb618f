"""Runs the transaction that erases or restores a tenant, beside the writers of all tenants.

The transaction runs as a replica, so neither triggers nor referential actions fire, and foreign keys are not checked.
This module checks them instead, under row locks that keep the results true until the commit.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Final

import psycopg

from shardforge.errors import QueryError
from shardforge.losses import Losses
from shardforge.migration.servers import Connection
from shardforge.sql.catalog.quoting import quote_identifier
from shardforge.tenant_data import survey
from shardforge.tenant_data.rows import TenantRows, are_null, listed, refers
from shardforge.tenant_data.schema import ForeignKey
from shardforge.tenant_data.scope import Member
from shardforge.tenant_data.survey import Counts, Operand

ATTEMPTS_MAX: Final = 5
UNCHANGED: Final = "Nothing was changed."
_FIRING_ON_REPLICAS: Final = """
    SELECT tgrelid, 'TRIGGER', tgname, tgenabled = 'A' FROM pg_trigger WHERE tgenabled IN ('A', 'R')
    UNION ALL SELECT ev_class, 'RULE', rulename, ev_enabled = 'A' FROM pg_rewrite WHERE ev_enabled IN ('A', 'R')"""


def become_replica(connection: Connection) -> None:
    """Disable triggers and foreign keys in the session. Raises 42501 unless the role is a superuser."""
    try:
        connection.execute("SET session_replication_role = replica")
    except psycopg.errors.InsufficientPrivilege:
        raise QueryError("permission denied: only a superuser can erase or restore a tenant", "42501") from None


class Change:
    """Changes the rows of one tenant, on a connection that has called `become_replica`."""

    def __init__(self, connection: Connection, operand: Operand, tenant: TenantRows, losses: Losses) -> None:
        self.connection, self.tenant = connection, tenant
        self._operand, self._losses = operand, losses
        self._keys = [key for key in tenant.scope.schema.foreign_keys if key.enforced]
        self._locked: Counts = {}

    def run[T](self, work: Callable[[], T]) -> T:
        """Lock the tenant's rows, call `work` and commit. All of it is repeated after a deadlock or a conflict."""
        for _ in range(ATTEMPTS_MAX):
            try:
                with self.connection.transaction():
                    survey.lock_definitions(self.connection, self._operand, self.tenant, "ROW EXCLUSIVE")
                    with self._without_triggers():
                        # The functions in indexes and constraints may rely on the application's search path.
                        self.connection.execute("SET LOCAL search_path TO DEFAULT")
                        self._lock_rows()
                        return work()
            except psycopg.errors.SerializationFailure, psycopg.errors.DeadlockDetected:
                continue
        hint = f"{UNCHANGED} Stop the tenant's writers, and run the command again."
        raise QueryError(f"concurrent changes have interfered with {ATTEMPTS_MAX} attempts", "40001", hint=hint)

    @contextmanager
    def _without_triggers(self) -> Iterator[None]:
        """Disable the triggers and rules that fire even on a replica. Other transactions never see them disabled."""
        scope = self.tenant.scope
        tables = {table.oid: table.name for table in scope.schema.tables.values() if table.root in scope.members}
        found = [
            (f"ALTER TABLE ONLY {tables[oid]}", "ALWAYS" if always else "REPLICA", f"{kind} {quote_identifier(name)}")
            for oid, kind, name, always in self.connection.execute(_FIRING_ON_REPLICAS).fetchall()
            if oid in tables
        ]
        for alter, _, what in found:
            self.execute(f"{alter} DISABLE {what}")
        yield
        for alter, mode, what in found:
            self.execute(f"{alter} ENABLE {mode} {what}")

    def _lock_rows(self) -> None:
        """Lock referenced rows first, which stops the tenant's writers from adding rows that refer to them."""
        self._locked = {
            name: survey.count(self.connection, f"(SELECT FROM {self.tenant.of(member)} FOR UPDATE) locked")
            for name, member in self.tenant.scope.members.items()
        }
        survey.add_guesses(self.tenant, self._locked, self._losses)
        survey.check(self._losses, UNCHANGED)

    def execute(self, statement: str) -> int:
        """Run a statement, and return the number of rows that it has changed."""
        return self.connection.execute(statement.encode()).rowcount

    def check_incoming(self, vanishing: Callable[[ForeignKey], str] = lambda _: "") -> None:
        """Raise 23503 if a row of another owner refers to a row that is about to vanish.

        `vanishing` returns the text to append to a condition on the tenant's row `tp`. By default all rows vanish.
        """
        for key in self._keys:
            if self._locked.get(key.target.root) and (rows := self.tenant.outsiders(key, vanishing(key))):
                problem = f"a row of {key.table.name} that is not the tenant's would lose its target"
                self._raise_if_found(
                    key, f"SELECT ROW({listed(key.columns, 't')})::pg_catalog.text FROM {rows}", problem
                )

    def delete(self, which: Callable[[Member], str] = lambda _: "") -> Counts:
        """Delete the tenant's rows, or those that satisfy the text that `which` appends to their condition."""
        referenced, deleted = {key.target.root for key in self._keys}, {}
        for name, member in reversed(self.tenant.scope.members.items()):  # a dependent's rows are found by its owners
            deleted[name] = self.execute(f"DELETE FROM {self.tenant.of(member)}{which(member)}")
            if name in referenced and deleted[name]:
                kept = survey.count(self.connection, self.tenant.of(member))
                if deleted[name] + kept != self._locked[name]:  # `check_incoming` does not cover a row that is newer
                    raise psycopg.errors.SerializationFailure
        return deleted

    def check_outgoing(self, changed: set[str]) -> None:
        """Raise 23503 if a row of the tenant lacks its target, and lock the targets. `changed` names members."""
        for key in self._keys:
            member = self.tenant.scope.members.get(key.table.root)
            if member is None or not changed & {key.table.root, key.target.root}:
                continue
            exempt = are_null(key.columns, "t", "AND" if key.match_full else "OR")
            query = f"""
                WITH wanted AS MATERIALIZED (
                    SELECT DISTINCT {listed(key.columns, "t")} FROM {key.table.only} t
                    WHERE {self.tenant.condition(member)} AND NOT {exempt}),
                held AS MATERIALIZED (
                    SELECT {listed(key.target_columns, "p")} FROM {key.target.only} p
                    WHERE EXISTS (SELECT FROM wanted t WHERE {refers(key, "t", "p")}) FOR KEY SHARE)
                SELECT ROW({listed(key.columns, "t")})::pg_catalog.text FROM wanted t
                WHERE NOT EXISTS (SELECT FROM held p WHERE {refers(key, "t", "p")})"""
            self._raise_if_found(key, query, f"a row of {key.table.name} would refer to a missing row")

    def _raise_if_found(self, key: ForeignKey, query: str, problem: str) -> None:
        for (values,) in self.connection.execute(f"{query} LIMIT 1".encode()):
            detail = f"Foreign key {key.name} refers to {key.target.name} with ({listed(key.columns)})={values}."
            raise QueryError(problem, "23503", detail=detail, hint=UNCHANGED)
