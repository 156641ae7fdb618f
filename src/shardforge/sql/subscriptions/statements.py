"""Runs CREATE, ALTER and DROP SUBSCRIPTION. Source: PostgreSQL 15, src/backend/commands/subscriptioncmds.c."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import closing
from typing import Any, Final

from msgspec.structs import replace

from shardforge.errors import NetworkError, QueryError, TransactionError, unsupported
from shardforge.sql.catalog.replication import positions
from shardforge.sql.catalog.replication.descriptors import Subscription
from shardforge.sql.catalog.replication.moves import MOVE, comparison_slot
from shardforge.sql.catalog.replication.publishing import lineage
from shardforge.sql.catalog.replication.slots import check_name
from shardforge.sql.catalog.snapshot import CatalogSnapshot
from shardforge.sql.catalog.stored_rows import put_locked
from shardforge.sql.ddl.command_names import command_name
from shardforge.sql.ddl.context import Ddl, Node
from shardforge.sql.ddl.named_objects import altered_object, optional_object
from shardforge.sql.ddl.names import strings
from shardforge.sql.ddl.replication.options import Options
from shardforge.sql.replication.pgoutput import LSN_FORM, lsn_of, lsn_text
from shardforge.sql.session.ddl.context import begin_ddl
from shardforge.sql.session.plan_cache.prepared import Prepared
from shardforge.sql.session.results.outcome import Outcome
from shardforge.sql.session.state import SessionState
from shardforge.sql.session.transaction import read_only
from shardforge.sql.subscriptions.source import Source, local_table

_NEWER_OPTIONS: Final = ("origin", "failover", "run_as_owner", "password_required")
_LASTING: Final = ("slot_name", "synchronous_commit", "binary", "streaming", "disable_on_error", *_NEWER_OPTIONS)
_CREATE_ONLY_OPTIONS: Final = ("connect", "enabled", "create_slot", "copy_data", "two_phase")


async def _begin_ddl(session: SessionState, prepared: Prepared) -> Ddl:
    """Reject a read-only transaction, catch up with the catalog, and begin the DDL statement."""
    if session.read_only:
        raise read_only.refusal(command_name(prepared.node), session.read_only_hint)
    await session.instance.catalog.catch_up()
    return Ddl(begin_ddl(session), prepared.text)


def _refuse_in_block(session: SessionState, statement: str) -> None:
    """Raise 25001 in a transaction block or a routine, because the effects on the source cannot be rolled back."""
    if session.in_block or session.routines.running:
        raise TransactionError(f"{statement} cannot run inside a transaction block", "25001")


def _options(node: Node, *known: str) -> Options:
    return Options(node.get("options", []), known, "subscription")


async def _with_connection(session: SessionState, found: Subscription, connection: str) -> Subscription:
    assert session.instance.upstreams is not None, "a writable node has upstreams"
    return replace(found, connection=connection, shown_connection=await session.instance.upstreams.shown(connection))


def _check_newer_options(options: Options) -> None:
    """Raise 0A000 if an option from PostgreSQL 16 to 18 requests unsupported behaviour."""
    if options.text("origin", "any").lower() != "any":
        raise unsupported("a subscription with an origin other than any")
    if options.flag("failover", default=False):
        raise unsupported("a subscription with failover")
    if not options.flag("run_as_owner", default=True):
        raise unsupported("a subscription with run_as_owner = false")
    options.flag("password_required", default=True)  # no effect: it exempts superusers, and only they subscribe


def _with_options(subscription: Subscription, options: Options) -> Subscription:
    _check_newer_options(options)
    slot: str | None = options.text("slot_name", subscription.slot or "none")
    if slot is None or slot == "none":
        slot = None
    elif "slot_name" in options:
        check_name(slot)
    return replace(
        subscription,
        slot=slot,
        synchronous_commit=options.text("synchronous_commit", subscription.synchronous_commit),
        binary=options.flag("binary", default=subscription.binary),
        streaming=options.flag("streaming", default=subscription.streaming, also_true="parallel"),
        disable_on_error=options.flag("disable_on_error", default=subscription.disable_on_error),
    )


def _publications(node: Node) -> tuple[str, ...]:
    names = strings(node["publication"])
    for position, name in enumerate(names):
        if name in names[:position]:
            raise QueryError(f'publication name "{name}" used more than once', "42710")
    return tuple(names)


async def create(session: SessionState, node: Node, prepared: Prepared, params: Sequence[Any]) -> Outcome:
    """Run CREATE SUBSCRIPTION, which also creates the slot on the source."""
    name, options = node["subname"], _options(node, *_LASTING, *_CREATE_ONLY_OPTIONS)
    connects = options.flag("connect", default=True)
    enabled, creates, copies = (options.flag(one, default=connects) for one in ("enabled", "create_slot", "copy_data"))
    subscription = _with_options(Subscription(0, name, "", "", _publications(node), name, enabled=enabled), options)
    for option, chosen in (("enabled", enabled), ("create_slot", creates), ("copy_data", copies)):
        if chosen and not connects:
            raise QueryError(f"connect = false and {option} = true are mutually exclusive options", "42601")
        if chosen and subscription.slot is None and option != "copy_data":
            raise QueryError(f"subscription with slot_name = NONE must also set {option} = false", "42601")
    if options.flag("two_phase", default=False):
        raise unsupported("a subscription with two_phase")
    if creates:
        _refuse_in_block(session, "CREATE SUBSCRIPTION ... WITH (create_slot = true)")
    if session.access is not None:
        raise QueryError("must be superuser to create subscriptions", "42501")
    ddl = await _begin_ddl(session, prepared)
    if ddl.catalog.objects.named(Subscription, 0, name) is not None:
        raise QueryError(f'subscription "{name}" already exists', "42710")
    subscription = await _with_connection(
        session, replace(subscription, id=await ddl.new_oid(), owner=ddl.owner), node.get("conninfo", "")
    )
    await ddl.put(subscription)
    if not connects:
        advice = "you will have to run ALTER SUBSCRIPTION ... REFRESH PUBLICATION to subscribe the tables"
        session.notice("WARNING", "01000", f"tables were not subscribed, {advice}")
        return Outcome("CREATE SUBSCRIPTION")
    with closing(await Source.connect(session.instance, subscription)) as source:
        await _subscribe_tables(session, subscription, source, copies=copies)
        if creates and subscription.slot is not None:
            await source.create_slot(subscription.slot)
            ddl.notice(f'created replication slot "{subscription.slot}" on publisher')
    return Outcome("CREATE SUBSCRIPTION")


async def _subscribe_tables(session: SessionState, found: Subscription, source: Source, *, copies: bool) -> None:
    """Set the subscription's tables to exactly those that the source currently publishes."""
    for name in await source.missing_publications():
        session.notice("WARNING", "42704", f'publication "{name}" does not exist on the publisher')
    wanted: set[int] = {local_table(session.catalog, *name).id for name in await source.tables()}
    known = await positions.subscribed_tables(session.coordinator, found.id)
    if copies:
        _check_copied_once(
            session.catalog, {oid for oid in known.keys() - wanted if known[oid] is not None}, wanted - known.keys()
        )
    rows: dict[int, bytes | None] = dict.fromkeys(known.keys() - wanted)
    rows |= {oid: positions.encode(positions.Subscribed(oid, None if copies else 0)) for oid in wanted - known.keys()}
    await put_locked(session.transaction(), {positions.subscribed_key(found.id, oid): row for oid, row in rows.items()})


def _check_copied_once(catalog: CatalogSnapshot, leaving: set[int], joining: set[int]) -> None:
    """Raise 55000 if a partition's rows were copied under one name and would be copied again under another."""
    for below, above in ((leaving, joining), (joining, leaving)):
        for table in filter(None, map(catalog.table_by_id, below)):
            if root := next((one for one in lineage(catalog, table) if one.id in above), None):
                message = f'the rows of "{table.name}" would be copied twice, as it is a partition of "{root.name}"'
                hint = "Use copy_data = false, or drop the subscription, empty the tables and subscribe again."
                raise QueryError(message, "55000", hint=hint)


async def alter(session: SessionState, node: Node, prepared: Prepared, params: Sequence[Any]) -> Outcome:
    """Run ALTER SUBSCRIPTION. The worker then restarts with the new definition."""
    ddl = await _begin_ddl(session, prepared)
    found = await altered_object(ddl, [node["subname"]], Subscription)
    if session.access is not None:
        raise QueryError(f"must be superuser to alter subscription {found.name}", "42501")
    match node["kind"].removeprefix("ALTER_SUBSCRIPTION_"):
        case "OPTIONS":
            changed = _with_options(found, _options(node, *_LASTING))
            if changed.enabled and changed.slot is None:
                raise QueryError("cannot set slot_name = NONE for enabled subscription", "55000")
        case "ENABLED":
            changed = replace(found, enabled=_options(node, "enabled").flag("enabled", default=True))
            if changed.enabled and changed.slot is None:
                raise QueryError("cannot enable subscription that does not have a slot name", "55000")
        case "CONNECTION":
            changed = await _with_connection(session, found, node.get("conninfo", ""))
        case "SKIP":
            changed = replace(found, skip=await _position_to_skip(session, found, _options(node, "lsn").text("lsn")))
        case "REFRESH":
            changed = await _refreshed(session, found, _options(node, "copy_data"))
        case kind:
            changed = replace(found, publications=_changed_publications(found, kind, _publications(node)))
            if (options := _options(node, "copy_data", "refresh")).flag("refresh", default=True):
                await _refreshed(session, changed, options)
    await ddl.put(replace(changed, version=found.version + 1))
    return Outcome("ALTER SUBSCRIPTION")


def _changed_publications(subscription: Subscription, kind: str, names: tuple[str, ...]) -> tuple[str, ...]:
    for name in names:
        if kind == "ADD_PUBLICATION" and name in subscription.publications:
            raise QueryError(f'publication "{name}" is already in subscription "{subscription.name}"', "42710")
        if kind == "DROP_PUBLICATION" and name not in subscription.publications:
            raise QueryError(f'publication "{name}" is not in subscription "{subscription.name}"', "42P17")
    if kind != "DROP_PUBLICATION":
        return names if kind == "SET_PUBLICATION" else subscription.publications + names
    if len(names) == len(subscription.publications):
        raise QueryError("cannot drop all the publications from a subscription", "42P17")
    return tuple(name for name in subscription.publications if name not in names)


async def _refreshed(session: SessionState, found: Subscription, options: Options) -> Subscription:
    if not found.enabled and found.name != MOVE:  # `migrate` refreshes to drop a table that had a conflict
        raise QueryError("ALTER SUBSCRIPTION ... REFRESH is not allowed for disabled subscriptions", "55000")
    _refuse_in_block(session, "ALTER SUBSCRIPTION ... REFRESH")
    with closing(await Source.connect(session.instance, found)) as source:
        await _subscribe_tables(session, found, source, copies=options.flag("copy_data", default=True))
    return found


async def _position_to_skip(session: SessionState, subscription: Subscription, text: str) -> int:
    """Check the position of ALTER SUBSCRIPTION ... SKIP, and return it, or 0 for NONE."""
    if text == "none":
        return 0
    if not LSN_FORM.fullmatch(text) or not lsn_of(text):
        raise QueryError(f"invalid WAL location (LSN): {text}", "22023")
    applied = positions.decode_applied(await session.coordinator.read_latest(positions.applied_key(subscription.id)))
    if lsn_of(text) < applied.position:
        message = f"skip WAL location (LSN {text}) must be greater than origin LSN {lsn_text(applied.position)}"
        raise QueryError(message, "22023")
    return lsn_of(text)


async def drop(session: SessionState, node: Node, prepared: Prepared, params: Sequence[Any]) -> Outcome:
    """Run DROP SUBSCRIPTION, which also drops the slot on the source."""
    ddl = await _begin_ddl(session, prepared)
    subscription = optional_object(ddl, [node["subname"]], Subscription, missing_ok=bool(node.get("missing_ok")))
    if subscription is None:
        return Outcome("DROP SUBSCRIPTION")
    if session.access is not None:
        session.access.require_owner(subscription)
    if subscription.slot is not None:
        _refuse_in_block(session, "DROP SUBSCRIPTION")
        with closing(await _connect_for_drop(session, subscription)) as source:
            if subscription.enabled:  # the slot cannot be dropped while the worker holds it
                await ddl.put(replace(subscription, enabled=False, version=subscription.version + 1))
                await session.runner.commit()
                ddl = await _begin_ddl(session, prepared)
            if subscription.name == MOVE:
                await source.drop_slot(comparison_slot(subscription.slot))
            done = "dropped" if await source.drop_slot(subscription.slot) else "found no"
            ddl.notice(f'{done} replication slot "{subscription.slot}" on publisher')
    await ddl.remove(await altered_object(ddl, [subscription.name], Subscription))
    tables = await positions.subscribed_tables(session.coordinator, subscription.id)
    keys = [positions.applied_key(subscription.id), *(positions.subscribed_key(subscription.id, oid) for oid in tables)]
    await put_locked(session.transaction(), dict.fromkeys(keys))
    return Outcome("DROP SUBSCRIPTION")


async def _connect_for_drop(session: SessionState, subscription: Subscription) -> Source:
    try:
        return await Source.connect(session.instance, subscription)
    except NetworkError as error:
        error.hint = (
            "Use ALTER SUBSCRIPTION ... DISABLE to disable the subscription, and then use"
            " ALTER SUBSCRIPTION ... SET (slot_name = NONE) to disassociate it from the slot."
        )
        raise
