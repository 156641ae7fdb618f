"""Rejects the commit of a transaction whose row changes logical decoding would report incorrectly.

The logical decoder reads changes from row versions, which do not record which statement wrote them. It therefore uses a
single catalog snapshot for all of a transaction's changes to one table storage (the keys that hold a table's rows until
TRUNCATE or a rewrite replaces them). This goes wrong if the transaction both changes rows and alters how they are
published. For example, if it inserts a row and then changes the publication's row filter, the new filter would be
applied to that row.

After each DDL statement, the module `storages` adds events to the transaction's `History`. They record how each written
table was published at the time of the write, which is called its `Route`. At commit, `check_history` checks one rule:
every publication must send those changes exactly as it would have at that time, and must not send them if it did not
include the table then.

There are two exemptions, which subscribers need in order to stay in sync. A table that the transaction created is sent
in full. A partition that is detached and then reattached is treated as if it had never been detached.

"The journal" below is `catalog.replication.journal`. Its entries tell the decoder what row versions cannot show, such
as a TRUNCATE.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping
from typing import Final, NamedTuple

from shardforge.errors import unsupported
from shardforge.scheduler.yielding import each
from shardforge.sql.catalog.descriptors import Table
from shardforge.sql.catalog.keyspace import storage_number
from shardforge.sql.catalog.replication.journal import Cause
from shardforge.sql.catalog.replication.publishing import Coverage, Published, lineage, publications, sent_columns
from shardforge.sql.catalog.snapshot import CatalogSnapshot
from shardforge.txn.coordinator import Transaction

_HINT: Final = "Change the rows and the definitions in separate transactions."


class Route(NamedTuple):
    """How a table is published in one catalog snapshot."""

    storage: int
    schemas: dict[int, int]
    """The schema of the table and of each of its ancestors, by table oid."""
    sending: dict[str, Published]


class Publications:
    """The publications of one catalog snapshot."""

    def __init__(self, catalog: CatalogSnapshot) -> None:
        self.catalog = catalog
        self.coverages = {one.name: Coverage(one) for one in publications(catalog)}

    def route(self, oid: int) -> Route | None:
        """Return how a table is published, or None if it does not exist."""
        catalog = self.catalog
        if (table := catalog.table_by_id(oid)) is None:
            return None
        sending = {name: how for name, one in self.coverages.items() if (how := one.of(catalog, table))}
        return Route(storage_number(table), {one.id: one.schema_id for one in lineage(catalog, table)}, sending)

    def of(self, oid: int) -> set[str]:
        """Return the names of the publications that include a table."""
        route = self.route(oid)
        return set() if route is None else set(route.sending)


class _Write(NamedTuple):
    """Event: rows of a table were written between two DDL statements."""

    route: Route
    needs_steps: bool
    """Whether the decoder sees these changes only through the journal (`Transaction.journaled`)."""


class Retirement(NamedTuple):
    """Event: a statement replaced or dropped a table's storage. `route` is how that storage was last published."""

    route: Route
    cause: Cause


class Departure(NamedTuple):
    """Event: a table without row changes left the publications in `names`, and the journal records that."""

    names: set[str]
    cause: Cause


class _Names(NamedTuple):
    """Event: a statement altered a table after its rows were changed."""

    former: dict[int, str]
    """The former names of the table's renamed columns, by column number. The changes are sent under these names."""
    are_ambiguous: bool
    """Whether another column now has one of the `former` names."""


_Event = _Write | Retirement | Departure | _Names


class History:
    """The ordered list of events that a transaction has caused on its published tables."""

    def __init__(self) -> None:
        self.events: list[tuple[int, int, _Event]] = []
        """(number of preceding catalog changes, table oid, event) for each event."""

    def add(self, catalog: CatalogSnapshot, oid: int, event: _Event) -> None:
        """Record an event. It is discarded if the changes that produced `catalog` are rolled back."""
        self.events.append((len(catalog.changes), oid, event))

    def add_definition(self, catalog: CatalogSnapshot, table: Table, renamed: dict[int, str]) -> None:
        """Record the new definition of a table with changed rows.

        `renamed` has the old names of its renamed columns.
        """
        events = (event for _, oid, event in reversed(self.events) if oid == table.id and isinstance(event, _Names))
        if former := renamed | next((event.former for event in events), {}):
            names = [former.get(column.id, column.name) for column in sent_columns(table)]
            self.add(catalog, table.id, _Names(former, len(set(names)) < len(names)))


def history_until(transaction: Transaction, catalog: CatalogSnapshot) -> History:
    """Return a transaction's history, after adding its writes since the last DDL, which ran under `catalog`."""
    history = transaction.publishing_history
    if not isinstance(history, History):
        history = transaction.publishing_history = History()
    while history.events and history.events[-1][0] > len(catalog.changes):  # undone by a rollback to a savepoint
        history.events.pop()
    if written := transaction.written_since_ddl:
        snapshot_publications, transaction.written_since_ddl = Publications(catalog), frozenset()
        for oid in each(sorted(written)):
            if route := snapshot_publications.route(oid):
                history.add(catalog, oid, _Write(route, route.storage in transaction.journaled))
    return history


def check_history(transaction: Transaction, committed: CatalogSnapshot, catalog: CatalogSnapshot) -> None:
    """Raise 0A000 if a publication would not send the changes as it would have when they were made."""
    by_table: dict[int, list[_Event]] = {}
    for _, oid, event in each(history_until(transaction, catalog).events):
        by_table.setdefault(oid, []).append(event)
    if not by_table:
        return
    before, after = Publications(committed), Publications(catalog)
    altered = {change.id for change in catalog.changes}
    alters_publication = any(one.id in altered for one in (*publications(committed), *publications(catalog)))
    for oid, events in each(list(by_table.items())):
        first, final = before.route(oid), after.route(oid)
        if not alters_publication and final is not None and altered.isdisjoint(final.schemas):
            continue  # any difference was caused by another transaction
        # Include dropped publications, whose consumers still receive this commit.
        for name in after.coverages | before.coverages:
            if _is_misreported(name, events, first, final, committed):
                table = catalog.table_by_id(oid) or committed.table_by_id(oid)
                which = f'table "{table.name}"' if table else "a dropped table"
                what = f'altering how publication "{name}" sends {which}, which this transaction has changed,'
                raise unsupported(what, hint=_HINT)


def _is_misreported(
    name: str, events: Collection[_Event], first: Route | None, final: Route | None, committed: CatalogSnapshot
) -> bool:
    """Whether a publication would misreport a table, given its routes before and after the transaction."""
    retirements = [event for event in events if isinstance(event, Retirement)]
    last_routes = {route.storage: route for route in [*(one.route for one in retirements), final] if route}
    initial = first.sending.get(name) if first else None
    is_sent = initial is not None or any(name in route.sending for route in last_routes.values())
    if is_sent and any(isinstance(event, _Names) and event.are_ambiguous for event in events):
        return True
    home_schemas = first.schemas if first and final and first.schemas == final.schemas else None
    is_via_root = initial is not None and home_schemas is not None and initial.shown.id != next(iter(home_schemas))
    if is_via_root and any(one.cause is Cause.TRUNCATE and one.route.schemas != home_schemas for one in retirements):
        return True  # the protocol cannot truncate just one partition of the root
    decoded_storage = first.storage if first and initial and not _has_departed(name, events, final) else None
    for write in (event for event in events if isinstance(event, _Write)):
        then = write.route
        is_away = home_schemas is not None and then.schemas != home_schemas
        expected = initial if is_away else then.sending.get(name)
        if first is None and (expected is None or not any(map(committed.table_by_id, then.schemas))):
            continue
        sent = last_routes.get(then.storage, then).sending.get(name)
        if then.storage == decoded_storage:
            sent = sent or initial
        elif not then.sending and (write.needs_steps or not is_away):  # the journal has no entries for this write
            sent = None
        if not (_is_sent_alike(expected, sent, committed) if expected and sent else expected is sent):
            return True
    return False


def _has_departed(name: str, events: Iterable[_Event], final: Route | None) -> bool:
    """Whether a journal entry makes the decoder skip the table's row versions."""
    is_back = final is not None and name in final.sending
    departures = (event for event in events if isinstance(event, Departure) and name in event.names)
    return any(one.cause is Cause.UNPUBLISH or not is_back for one in departures)


def _is_sent_alike(old: Published, new: Published, committed: CatalogSnapshot) -> bool:
    """Whether two ways of publishing a table send the same rows and values to the same table and columns."""
    if old.shown.id != new.shown.id or (set(old.publication.actions) ^ set(new.publication.actions)) - {"truncate"}:
        return False
    # Do not compare the row filters of the same entry, because RENAME COLUMN changes a filter's text.
    is_same_entry = old.listed and new.listed and old.listed.oid == new.listed.oid
    if not is_same_entry and len({one.listed.condition if one.listed else None for one in (old, new)}) > 1:
        return False
    known = committed.table_by_id(old.shown.id)
    if known is None:
        return True
    # Added and dropped columns are harmless. An unknown column name only stops a subscriber, but a name that moved to
    # another column would corrupt the subscriber's rows.
    kept = set.intersection(*({column.id for column in sent_columns(one)} for one in (known, old.shown, new.shown)))
    before, after = _column_names(old), _column_names(new)
    owners = {name: attnum for attnum, name in before.items()}
    is_same_list = kept & before.keys() == kept & after.keys()
    return is_same_list and all(owners.get(after[attnum], attnum) == attnum for attnum in kept & after.keys())


def _column_names(published: Published) -> Mapping[int, str]:
    return {column.id: column.name for column in sent_columns(published.shown, published.listed)}
