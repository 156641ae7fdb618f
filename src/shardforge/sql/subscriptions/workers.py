"""Runs a worker on the cluster's controller for each enabled subscription.

A worker first copies the tables that are new to the subscription (`first_copy`), and then applies the change stream
(`applier`). A change that violates a constraint is a *conflict*, and disables the subscription until an operator
resolves it. After any other error the worker retries from the stored position, so it recovers automatically from a
failure of either side.
"""

from __future__ import annotations

import asyncio
import logging
from contextlib import closing
from typing import Final

from msgspec.structs import replace

from shardforge.config.live import ClusterRole
from shardforge.errors import DatabaseError, NetworkError, internal_error
from shardforge.rpc.retry import Backoff
from shardforge.scheduler.cleanup import followed_by
from shardforge.scheduler.jobs import Job, Lifetime
from shardforge.scheduler.waiting import cancel_all, spawn
from shardforge.scheduler.yielding import preemptible
from shardforge.sql.catalog.quoting import quote_identifier
from shardforge.sql.catalog.replication import positions
from shardforge.sql.catalog.replication.descriptors import Subscription
from shardforge.sql.catalog.replication.moves import MOVE
from shardforge.sql.catalog.sharing.journal import Revision
from shardforge.sql.replication.pgoutput import lsn_text
from shardforge.sql.session.instance import Instance
from shardforge.sql.session.process import UNIX_EPOCH_TO_2000_US
from shardforge.sql.session.session import Session
from shardforge.sql.session.settings.values import Settings
from shardforge.sql.subscriptions.applier import STATUS_SECONDS, Applier
from shardforge.sql.subscriptions.first_copy import FirstCopy
from shardforge.sql.subscriptions.moves import comparison_job
from shardforge.sql.subscriptions.source import Source
from shardforge.txn.coordinator import Transaction
from shardforge.txn.internal import transact

BACKOFF: Final = Backoff(0.25, 5.0)
"""The initial and the maximum delay before a retry."""
_TRANSIENT_SQLSTATES: Final = ("08", "40", "53", "55P03", "57")
"""The SQLSTATEs of transient errors, which are unrelated to the changes being applied."""
_SETTINGS: Final = {
    "session_replication_role": "replica",
    "search_path": "pg_catalog",
    "row_security": "off",  # a policy then raises an error, instead of hiding the row to change
    "default_transaction_isolation": "read committed",
    "transaction_isolation": "read committed",
    "shardforge.columnar": "off",
}

log = logging.getLogger("shardforge.replication")


def subscriptions_job(instance: Instance) -> Job:
    """Return the job that runs a worker for each enabled subscription, and restarts it when the subscription changes.

    A read-only cluster runs no workers.
    """
    changed, catalog = asyncio.Event(), instance.catalog
    workers: dict[tuple[int, Subscription], asyncio.Task[None]] = {}

    def listen(revision: Revision) -> None:
        if any(change.kind in ("subscription", "database") for change in revision.changes) or not revision.changes:
            changed.set()

    async def reconcile() -> None:
        await instance.knows_role.wait()
        if listen not in catalog.listeners:
            catalog.listeners.append(listen)
            instance.live.listeners.append(changed.set)
        changed.clear()
        enabled = [
            (database.id, found)
            for database in catalog.databases()
            for found in catalog.current(database.name).objects
            if isinstance(found, Subscription) and found.enabled and instance.live.role is ClusterRole.PRIMARY
        ]
        await cancel_all([workers.pop(old) for old in list(workers) if old not in enabled])
        for one in enabled:
            if one not in workers:
                workers[one] = instance.start(Worker(instance, *one).job())

    async def end() -> None:
        if listen in catalog.listeners:
            catalog.listeners.remove(listen)
            instance.live.listeners.remove(changed.set)
        await cancel_all([workers.pop(old) for old in list(workers)])

    return Job("subscriptions", Lifetime.CONTROLLER, reconcile, changed.wait, at_once=True, end=end)


class Worker:
    """Runs one subscription, as defined when the worker started, and retries after errors."""

    def __init__(self, instance: Instance, database: int, subscription: Subscription) -> None:
        self._instance, self._database, self._subscription = instance, database, subscription
        self._careful_until = 0
        self._step: FirstCopy | Applier | None = None
        self._logged_error = ""
        self._attempts = positions.Attempts(instance.clock.wall_us() - UNIX_EPOCH_TO_2000_US)

    def job(self) -> Job:
        """Return the worker's job. It handles replication errors itself, so only other errors reach the job runner."""
        oid = self._subscription.id
        return Job("subscription worker", Lifetime.CONTROLLER, lambda: preemptible(self.run()), None, subject=oid)

    async def run(self) -> None:
        """Run until cancelled."""
        self._instance.attempts[self._subscription.id] = self._attempts
        slot_job = comparison_job(self._instance, self._subscription, self._session)
        side_tasks = [self._instance.start(slot_job)] if self._subscription.name == MOVE else []
        try:
            await followed_by(self._retry_loop(), lambda: cancel_all(side_tasks))
        finally:
            del self._instance.attempts[self._subscription.id]

    async def _retry_loop(self) -> None:
        pause = BACKOFF.first
        while True:
            state = positions.Receiving(self._subscription.id)
            failure = await self._attempt(state)
            self._attempts.applied_us = state.applied_us or self._attempts.applied_us
            try:
                if await self._handle_error(failure):
                    return
            except DatabaseError as error:
                log.debug("could not store a subscription's error: %s", error)
            pause = BACKOFF.first if state.applied_us else BACKOFF.after(pause)
            await self._instance.clock.sleep(pause)

    async def _attempt(self, state: positions.Receiving) -> DatabaseError:
        """Replicate until an error occurs, and return the error."""
        self._instance.receiving[state.subscription] = state
        try:
            session = self._session()
            state.process_id = session.process_id
            await followed_by(self._replicate(session), session.close)
        except DatabaseError as error:
            return error
        except Exception as error:
            log.exception('the worker of subscription "%s" has failed', self._subscription.name)
            return internal_error(error)
        finally:
            del self._instance.receiving[state.subscription]
        raise AssertionError("a stream ends only with an error")

    def _session(self) -> Session:
        catalog = self._instance.catalog.snapshot_of(self._database)
        owner = None if catalog is None else catalog.role_by_id(self._subscription.owner)
        if catalog is None or owner is None:
            raise DatabaseError("the subscription's database no longer exists", "3D000")
        chosen = _SETTINGS | {"session_authorization": owner.name, "application_name": self._subscription.name}
        return Session(self._instance, user=owner.name, database=catalog.database.name, settings=Settings(chosen))

    async def _replicate(self, session: Session) -> None:
        instance, subscription = self._instance, self._subscription
        self._step = None
        while True:
            copied = await positions.subscribed_tables(session.coordinator, subscription.id)
            catalog = session.catalog
            found = [catalog.table_by_id(oid) for oid, position in copied.items() if position is None]
            if not (uncopied := {catalog.qualified_name(table): table for table in found if table is not None}):
                break
            self._step = FirstCopy(instance, subscription, self._session)
            await self._step.run(uncopied)
            await self._store_error(None)
        self._step = None
        with closing(await Source.connect(instance, subscription)) as source:
            applier = self._step = Applier(session, subscription, source, copied, self._careful_until)
            reports = spawn(self._report(applier))
            await followed_by(applier.run(), lambda: cancel_all([reports]))

    async def _report(self, applier: Applier) -> None:
        """Report to the source regularly, also while the applier waits for a lock."""
        while True:
            await self._instance.clock.sleep(STATUS_SECONDS)
            applier.report(answer=True)

    async def _handle_error(self, error: DatabaseError) -> bool:
        """Handle the error that ended an attempt. Returns True if the subscription was disabled as a result.

        An error in a batch is not reported yet. The next attempt applies the changes one at a time, to find the one
        that fails.
        """
        step, subscription = self._step, self._subscription
        transient = error.sqlstate.startswith(_TRANSIENT_SQLSTATES) or isinstance(error, NetworkError)
        if isinstance(step, Applier) and not transient and step.transaction > self._careful_until:
            self._careful_until = step.transaction
            return False
        if error.sqlstate.startswith(("40", "57")) and not isinstance(error, NetworkError):
            log.info('subscription "%s" will retry: %s', subscription.name, error.message)
            return False
        self._attempts.errors += 1
        disables = error.sqlstate.startswith("23") or (subscription.disable_on_error and not transient)
        text = self._describe_error(error, stops=disables)
        if text != self._logged_error:
            log.warning('subscription "%s" %s: %s', subscription.name, "is stopped" if disables else "will retry", text)
            self._logged_error = text
        await self._store_error(text)
        if disables:
            session = self._session()
            session.muted = True
            await followed_by(session.execute(f"ALTER SUBSCRIPTION {self._name} DISABLE"), session.close)
        return disables

    async def _store_error(self, text: str | None) -> None:
        async def store(transaction: Transaction) -> None:
            key = positions.applied_key(self._subscription.id)
            applied = positions.decode_applied((await transaction.claim(key))[1])
            if applied.error != text:
                transaction.put(key, positions.encode(replace(applied, error=text)))

        await transact(self._instance.store.coordinator, store)

    @property
    def _name(self) -> str:
        return quote_identifier(self._subscription.name)

    def _describe_error(self, error: DatabaseError, *, stops: bool) -> str:
        """Return the error's text, with the table where it occurred and how to resolve it."""
        step, text = self._step, " ".join(filter(None, (f"{error.message}.", error.detail, error.hint)))
        if isinstance(error, NetworkError):
            return positions.NO_SOURCE + (f"{step.failed_at}: {text}" if step and step.failed_at else text)
        # A deferred check fails at commit, where only the error itself identifies the table.
        if location := (step and step.failed_at) or (error.table and f'table "{error.schema}.{error.table}"'):
            text = f"{'conflict' if error.sqlstate.startswith('23') else 'error'} in {location}: {text}"
        if not stops:
            return text
        text += f" Fix or delete the conflicting local data, then run ALTER SUBSCRIPTION {self._name} ENABLE."
        if isinstance(step, Applier):
            skip = f"ALTER SUBSCRIPTION {self._name} SKIP (lsn = '{lsn_text(step.transaction)}')"
            text += f" To skip the whole transaction instead, first run {skip}."
        return text
