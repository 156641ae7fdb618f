"""Views of sessions: pg_stat_activity, pg_locks, pg_settings, prepared statements, cursors and time zones."""

from __future__ import annotations

from collections.abc import Iterator
from itertools import chain

from shardforge.config.login_rules import Rule
from shardforge.sql.catalog.descriptors import SUPERUSER
from shardforge.sql.catalog.relations import Details, Setting, VirtualContext
from shardforge.sql.catalog.tablelocks import TableLockMode
from shardforge.sql.functions.system.system_columns import xid_of
from shardforge.sql.types.datetime.timezone import NamedZone, abbreviations_at, find_zone, zone_names
from shardforge.sql.types.network import client_address
from shardforge.sql.types.values import Array, Interval
from shardforge.sql.virtual.base import Record, rows_of

_MODES: dict[int, str] = {mode: f"{mode.name.title().replace('_', '')}Lock" for mode in TableLockMode}
"""PostgreSQL's name for each table lock mode, such as AccessShareLock."""
_ROW_MODES = ("AccessShareLock", "RowShareLock", "ExclusiveLock", "AccessExclusiveLock", "AccessExclusiveLock")
"""The table lock mode that PostgreSQL's tupleLockExtraInfo reports for each row lock strength, weakest first."""


@rows_of("pg_stat_activity")
def pg_stat_activity(ctx: VirtualContext) -> Iterator[Record]:
    """One row per connection."""
    databases = {d.name: d.id for d in ctx.snapshot.databases()}
    details = ctx.details()
    for a in ctx.activity():
        holder = None if a.state is None else details.get(a.pid, Details()).holder
        role = ctx.snapshot.role_named(a.user)
        idle = a.state not in (None, "active") and not a.awaited_lock
        yield {
            "datid": databases.get(a.database),
            "datname": a.database,
            "pid": a.pid,
            "usesysid": None if role is None else role.id,
            "usename": a.user or None,
            "application_name": a.application_name,
            "client_addr": client_address(a.client_addr),
            "client_port": a.client_port,
            "backend_start": a.backend_start,
            "xact_start": a.xact_start,
            "query_start": a.query_start,
            "state_change": a.state_change,
            "wait_event_type": "Lock" if a.awaited_lock else "Client" if idle else None,
            "wait_event": "ClientRead" if idle else a.awaited_lock,
            "state": a.state,
            "query": a.query,
            "backend_xid": None if a.number is None else xid_of(a.number),
            "backend_xmin": None if holder is None else xid_of(holder),
            "backend_type": "client backend",
        }


@rows_of("pg_stat_ssl")
def pg_stat_ssl(ctx: VirtualContext) -> Iterator[Record]:
    """Whether each connection is encrypted."""
    details = ctx.details()
    for a in ctx.activity():
        bits = details.get(a.pid, Details()).key_bits if a.ssl else None
        yield {"pid": a.pid, "ssl": a.ssl, "version": a.ssl_version, "cipher": a.ssl_cipher, "bits": bits}


@rows_of("pg_stat_gssapi")
def pg_stat_gssapi(ctx: VirtualContext) -> Iterator[Record]:
    """GSSAPI is never used."""
    for a in ctx.activity():
        yield {
            "pid": a.pid,
            "gss_authenticated": False,
            "encrypted": False,
            "credentials_delegated": False,
        }


@rows_of("pg_locks")
def pg_locks(ctx: VirtualContext) -> Iterator[Record]:
    """All locks. Each row has its holder's virtual transaction id, so that a transaction's locks can be joined."""
    writers = {pid for pid, _, mode, granted in ctx.table_locks() if granted and mode > TableLockMode.ACCESS_SHARE}
    sessions = list(ctx.activity())
    names = {a.pid: f"{a.pid}/{(a.xact_start or 0) % 2**32}" for a in sessions}
    xid_locks = (_own_xid_lock(a.pid, ctx.number_of(a)) for a in sessions if a.pid in writers and a.number is not None)
    for lock in chain(xid_locks, _locks(ctx)):
        yield {**lock, "virtualtransaction": names[lock["pid"]]} if lock["pid"] in names else lock


def _own_xid_lock(pid: int, number: int) -> Record:
    """The lock that PostgreSQL gives a transaction on its own id once it does more than read."""
    return {
        "locktype": "transactionid",
        "transactionid": xid_of(number),
        "pid": pid,
        "mode": "ExclusiveLock",
        "granted": True,
        "fastpath": False,
    }


def _locks(ctx: VirtualContext) -> Iterator[Record]:
    """Table, row and advisory locks. Granted row locks are listed too, whereas PostgreSQL lists only contended ones."""
    for pid, table, mode, granted in ctx.table_locks():
        yield {
            "locktype": "relation",
            "database": ctx.snapshot.database.id,
            "relation": table,
            "pid": pid,
            "mode": _MODES[mode],
            "granted": granted,
            "fastpath": False,
        }
    for lock in ctx.row_locks():
        yield {
            "locktype": "tuple",
            "database": ctx.snapshot.database.id,
            "relation": lock.table,
            "pid": lock.pid,
            "virtualtransaction": str(lock.transaction),
            "mode": _ROW_MODES[lock.strength],
            "granted": lock.granted,
            "fastpath": False,
        }
    for advisory in ctx.advisory_locks():
        yield {
            "locktype": "advisory",
            "database": advisory.database,
            "classid": advisory.classid,
            "objid": advisory.objid,
            "objsubid": advisory.objsubid,
            "pid": advisory.pid,
            "mode": "ShareLock" if advisory.shared else "ExclusiveLock",
            "granted": advisory.granted,
            "fastpath": False,
        }


@rows_of("pg_settings")
def pg_settings(ctx: VirtualContext) -> Iterator[Record]:
    """The session's parameters."""
    for setting in ctx.settings.all():
        reset_source = "configuration file" if setting.read_only else "user"
        source = "session" if setting.value != setting.reset else reset_source
        yield {
            "name": setting.name,
            "setting": setting.value,
            "source": "default" if setting.value == setting.reset == setting.default else source,
            "boot_val": setting.default,
            "reset_val": setting.reset,
            "pending_restart": False,
            **_kind_of(setting),
        }


@rows_of("pg_file_settings")
def pg_file_settings(ctx: VirtualContext) -> Iterator[Record]:
    """The settings of ALTER SYSTEM."""
    for number, (name, value) in enumerate(ctx.live.altered.items(), 1):
        yield {"sourcefile": "ALTER SYSTEM", "seqno": number, "name": name, "setting": value, "applied": True}


@rows_of("pg_hba_file_rules")
def pg_hba_file_rules(ctx: VirtualContext) -> Iterator[Record]:
    """The authentication rules of this node."""
    for number, rule in enumerate(_login_rules(ctx), start=1):
        yield {
            "rule_number": number,
            "line_number": rule.line,
            "type": rule.type,
            "database": Array([name.replace('"', "") for name in rule.databases]),
            "user_name": Array([name.replace('"', "") for name in rule.roles]),
            "address": "all" if rule.network is None else str(rule.network.network_address),
            "netmask": None if rule.network is None else str(rule.network.netmask),
            "auth_method": rule.method,
            "options": Array(rule.options) if rule.options else None,
        }


def _login_rules(ctx: VirtualContext) -> tuple[Rule, ...]:
    """Return the authentication rules.

    Automatic rules depend on whether a role has a password. The stricter rules, for roles that have one, are listed
    first.
    """
    security, protected = ctx.live.now.security, [role for role in ctx.snapshot.roles() if role.verifier is not None]
    general = security.rules_for(protected=any(role.id == SUPERUSER for role in protected))
    strict, names = security.rules_for(protected=True), tuple(sorted(role.name for role in protected))
    if not names or strict == general:
        return general
    return (*(rule._replace(roles=names) for rule in strict), *general)


def _kind_of(setting: Setting) -> Record:
    row = setting.row
    if row is None:
        category = "Customized Options" if "." in setting.name else "ShardForge"
        context = "internal" if setting.read_only else "user"
        return {"category": category, "short_desc": "", "context": context, "vartype": "string"}
    return {
        "category": row.category,
        "short_desc": row.short_desc,
        "context": row.context,
        "vartype": row.vartype,
        "unit": row.unit or None,
        "min_val": row.min_val or None,
        "max_val": row.max_val or None,
        "enumvals": Array(row.enumvals) if row.enumvals else None,
    }


@rows_of("pg_prepared_statements")
def pg_prepared_statements(ctx: VirtualContext) -> Iterator[Record]:
    """The session's prepared statements."""
    for name, text, prepared_us, types, results, from_sql in ctx.prepared_statements():
        yield {
            "name": name,
            "statement": text,
            "prepare_time": prepared_us,
            "parameter_types": Array(types),
            "result_types": None if results is None else Array(results),
            "from_sql": from_sql,
            "generic_plans": 0,
            "custom_plans": 0,
        }


@rows_of("pg_cursors")
def pg_cursors(ctx: VirtualContext) -> Iterator[Record]:
    """The session's cursors."""
    for name, text, holdable, binary, scrollable, created_us in ctx.cursors():
        yield {
            "name": name,
            "statement": text,
            "is_holdable": holdable,
            "is_binary": binary,
            "is_scrollable": scrollable,
            "creation_time": created_us,
        }


@rows_of("pg_timezone_names")
def pg_timezone_names(ctx: VirtualContext) -> Iterator[Record]:
    """Every time zone, with its offset at the statement's time."""
    now_us = ctx.statement_us
    for name in sorted(zone_names().values()):
        zone = find_zone(name)
        assert zone is not None, "it is listed"
        yield {
            "name": name,
            "abbrev": zone.abbreviation_at(now_us),
            "utc_offset": Interval(0, 0, zone.offset_at(now_us) * 1_000_000),
            "is_dst": isinstance(zone, NamedZone) and zone.saves_daylight_at(now_us),
        }


@rows_of("pg_timezone_abbrevs")
def pg_timezone_abbrevs(ctx: VirtualContext) -> Iterator[Record]:
    """The abbreviations that input accepts, with their meaning at the statement's time."""
    for abbreviation, offset, is_dst in abbreviations_at(ctx.statement_us):
        yield {"abbrev": abbreviation, "utc_offset": Interval(0, 0, offset * 1_000_000), "is_dst": is_dst}
