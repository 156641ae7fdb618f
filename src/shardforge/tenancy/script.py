"""Prints advice as an SQL script, with the reasons and prices as comments. PURE.

Invariant: a name cannot end a comment or control a terminal, because every unprintable character in it is escaped.
"""

from __future__ import annotations

import textwrap
from collections.abc import Iterable, Iterator
from typing import Final

from shardforge.sql.catalog.quoting import quote_identifier, quote_literal, quote_qualified
from shardforge.sql.stored.layouts import LABEL_PROVIDER, shard_key_text
from shardforge.tenancy.advice import Advice, Proposal, advise, distribution_of
from shardforge.tenancy.bottlenecks import CACHE, Bottlenecks, SharedTable, bottlenecks_of
from shardforge.tenancy.model import REPLICATED, Database, ForeignKey, Index, Sequence, Table
from shardforge.tenancy.ownership import Tenancy

_NO_TENANT: Final = """\
-- No tenant was found: no table is referenced like one, and no column is named like one.
-- The tables need no shard key to be split across the nodes.
-- If the application does have tenants, name their table with --tenant."""
_HOW_TO_RUN: Final = """\
-- Run this script on ShardForge as the owner of the tables, and not in one transaction: each lock lasts until COMMIT.
-- Reads and writes continue, and no column, key or index definition changes."""
_ABOUT_KEYS: Final = """\
-- RESET (shard_key) undoes a shard key.
-- A global index lacks the shard key, so its entries are spread by hash: writing one usually involves a second
-- shard, and a range scan of it reads every bucket."""
_ABOUT_REPLICATED: Final = """\
-- Each process caches the rows of a replicated table, so queries and foreign key checks read it without a message.
-- In return, each write to it waits for all processes, and for up to six seconds if one of them does not respond.
-- Skip a table if the counts below are not from a typical load. RESET (sharding) undoes a step."""
_ABOUT_CACHES: Final = f"""\
-- With CACHE {CACHE}, each process takes that many values at once, instead of calling the controller for each.
-- In return, values no longer increase in the order of the inserts, and a restart skips the cached ones.
-- Skip a sequence if the application finds its newest rows by their values. CACHE 1 undoes a step."""
_WIDTH: Final = 117
_HOPS_MAX: Final = 6


def script_of(database: Database, tenancy: Tenancy | None) -> str:
    """The whole script. It has no statement if the database already follows the advice."""
    advice, found = None if tenancy is None else advise(database, tenancy), bottlenecks_of(database, tenancy)
    replicated = {name for name, table in database.tables.items() if table.sharding == REPLICATED}
    replicated.update(one.table.name for one in found.replicated)
    sections = {
        _ABOUT_KEYS: [] if advice is None else _key_steps(advice, replicated),
        _ABOUT_REPLICATED: [f"{_replication(one)}\n{_set_replicated(one.table)};" for one in found.replicated],
        _ABOUT_CACHES: [f"{_caching(*one)}\n{_set_cache(*one)};" for one in found.sequences],
    }
    steps = [text for about, section in sections.items() if section for text in (about, *section)]
    opening = f"{_HOW_TO_RUN}\nSET statement_timeout = 0;" if steps else "-- There is nothing to change."
    remarks = [] if advice is None else list(_remarks(advice))
    if reasons := [f"  {one.table.name}: {one.objection}." for one in found.shared if one.objection]:
        remarks.append(_comment("These shared tables are read often, but are better not replicated:", *reasons))
    return "\n\n".join(
        [_NO_TENANT if advice is None else _heading(advice), *_warnings(found), opening, *steps, *remarks]
    )


def _key_steps(advice: Advice, replicated: set[str]) -> list[str]:
    steps = [f"{_explanation(advice, one, replicated)}\n{set_shard_key(one)};" for one in advice.proposals]
    return steps + [
        _comment(
            f"New tables of schema {quote_identifier(schema)} that are created with this column get it as their key."
        )
        + f"\n{set_default(schema, column)};"
        for schema, column in advice.defaults.items()
    ]


def summary_of(advice: Advice) -> str:
    """One sentence that names the tenant, and counts the tables that are sharded by it."""
    tenancy, key = advice.tenancy, quote_identifier(advice.tenancy.key)
    tenant = f"{tenancy.root} ({key})" if tenancy.root else f"the column {key}, which refers to no table"
    counts = f"{len(advice.proposals) + len(advice.done)} of {len(advice.database.tables)} tables"
    return _printable(f"The tenant is {tenant}, and {counts} can be sharded by it.")


# ---- statements --------------------------------------------------------------------------------------


def set_shard_key(proposal: Proposal) -> str:
    """The statement that carries out a proposal."""
    table = _qualified(proposal.table.schema, proposal.table.bare_name)
    return f"ALTER TABLE {table} SET (shard_key = {_literal(shard_key_text([proposal.column.name]))})"


def set_default(schema: str, column: str) -> str:
    """The statement that sets a schema's default shard key."""
    label = _literal(f"shard_key={shard_key_text([column])}")
    return f"SECURITY LABEL FOR {LABEL_PROVIDER} ON SCHEMA {_identifier(schema)} IS {label}"


def _set_replicated(table: Table) -> str:
    return f"ALTER TABLE {_qualified(table.schema, table.bare_name)} SET (sharding = '{REPLICATED}')"


def _set_cache(table: Table, sequence: Sequence) -> str:
    return f"ALTER SEQUENCE {_qualified(table.schema, sequence.bare_name)} CACHE {CACHE}"


def _printable(text: str, escape: str = "\\U{:08X}") -> str:
    return "".join(one if one.isprintable() else escape.format(ord(one)) for one in text)


def _identifier(name: str) -> str:
    if name.isprintable():
        return quote_identifier(name)
    return "U&" + _printable(quote_identifier(name).replace("\\", "\\\\"), "\\+{:06X}")


def _qualified(schema: str, name: str) -> str:
    return f"{_identifier(schema)}.{_identifier(name)}"


def _literal(text: str) -> str:
    quoted = quote_literal(text)
    return quoted if text.isprintable() else "E" + _printable(quoted.removeprefix("E"))


# ---- comments ----------------------------------------------------------------------------------------


def _comment(*paragraphs: str) -> str:
    wrapper = textwrap.TextWrapper(_WIDTH, subsequent_indent="    ", break_long_words=False, break_on_hyphens=False)
    return "\n".join(f"-- {line}" for text in paragraphs for line in wrapper.wrap(_printable(text)))


def _replication(shared: SharedTable) -> str:
    table = shared.table
    return _comment(
        f"{table.name}: it belongs to no tenant, and has about {table.size:,} rows.",
        f"  Reads and foreign key checks: {shared.uses:,}.",
        f"  Rows written: {table.activity.inserted:,} inserted, {table.activity.changed:,} updated or deleted.",
    )


def _caching(table: Table, sequence: Sequence) -> str:
    name, column = quote_qualified(table.schema, sequence.bare_name), quote_identifier(sequence.column)
    return _comment(f"{name}: it fills {table.name} ({column}), which had {table.activity.inserted:,} inserts.")


def _warnings(found: Bottlenecks) -> Iterator[str]:
    if found.sequences:
        yield _comment("WARNING: the steps with CACHE, at the end, change the order of generated ids.")


def _heading(advice: Advice) -> str:
    rivals = advice.tenancy.rivals
    lines = [summary_of(advice)]
    if rivals:
        lines.append(f"If that is wrong, name another table with --tenant, such as {' or '.join(rivals)}.")
    if blocking := [one.table.name for one in advice.proposals if one.blocks_writers]:
        lines.append(f"WARNING: the rewrite of these tables blocks their readers and writers: {', '.join(blocking)}.")
    return _comment(*lines)


def _explanation(advice: Advice, proposal: Proposal, replicated: set[str]) -> str:
    table = proposal.table
    lines = [f"{table.name}: {_reason(advice.tenancy, proposal)}.", f"  Rewrites: {_size(proposal)}."]
    if proposal.blocks_writers:
        lines.append("  Lock: ACCESS EXCLUSIVE for the whole rewrite, because other tables inherit from it.")
    else:
        lines.append("  Lock: ACCESS EXCLUSIVE, briefly at the end.")
    lists = {
        "Global indexes": [_index(index) for index in proposal.global_indexes],
        "Foreign keys that cross shards": [_key(key) for key in proposal.remote_keys if key.target not in replicated],
        "Foreign keys that lack the tenant, and may cross shards": [_key(key) for key in proposal.unscoped_keys],
        "Partitions that keep their own layout": [
            one.name for one in table.partitions if one.shard_key or one.sharding
        ],
    }
    lines += [f"  {title}: {', '.join(items)}." for title, items in lists.items() if items]
    if table.name != advice.tenancy.root:
        lines.append(f"  Skew: {_skew(proposal)}.")
    if table.sharding:
        lines.append(f"  It loses its option sharding = '{table.sharding}'.")
    return _comment(*lines)


def _reason(tenancy: Tenancy, proposal: Proposal) -> str:
    name, holder = quote_identifier(proposal.column.name), tenancy.columns[proposal.table.name]
    if proposal.table.name == tenancy.root:
        return f"its rows are the tenants, and {name} identifies them"
    if holder.source is None:
        return f"{name} has no foreign key, but is named like the tenant's key"
    verb = "is inherited from" if holder.source.table in proposal.table.parents else "references"
    return f"{name} {verb} {holder.source.table} ({quote_identifier(holder.source.column)})"


def _size(proposal: Proposal) -> str:
    rows, partitions = proposal.table.rows, len(proposal.table.partitions)
    size = "all rows, whose number is unknown without statistics" if rows is None else f"about {rows:,} rows"
    return f"{size}, in {partitions} partitions" if partitions else size


def _skew(proposal: Proposal) -> str:
    found, whose = distribution_of(proposal.table, proposal.column)
    if found is None:
        nulls = "" if proposal.column.not_null else "; rows without a tenant share one shard"
        return f"unknown until ANALYZE, or hidden from this role{nulls}"
    top = (
        f"the largest tenant has {_percent(found.top_share)} of {whose}" if found.top_share else "no tenant stands out"
    )
    return f"{top}; {_percent(found.null_share)} have no tenant, and share one shard" if found.null_share else top


def _percent(share: float) -> str:
    return f"{share:.0%}" if share >= 0.01 else "under 1%"


def _index(index: Index) -> str:
    name = quote_identifier(index.name)
    return f"{name} (the primary key: two more round trips for each INSERT)" if index.primary else name


def _columns(names: Iterable[str]) -> str:
    return f"({', '.join(map(quote_identifier, names))})"


def _key(key: ForeignKey) -> str:
    return f"{_columns(key.columns)} to {key.target}"


def _remarks(advice: Advice) -> Iterator[str]:
    """Account for the tables that get no statement."""
    tenancy = advice.tenancy
    if advice.done:
        yield _comment(f"Already sharded by the tenant: {', '.join(advice.done)}.")
    if advice.declined:
        reasons = (f"  {name}: {why}." for name, why in advice.declined.items())
        yield _comment("These tables have the tenant's column, but keep their layout:", *reasons)
    if tenancy.paths:
        yield _comment(
            "These tables lack the tenant's column, so they keep their layout, and their foreign keys cross shards.",
            "To shard one, add the column to its model, fill it along this path, and ask for advice again:",
            *(f"  {' -> '.join(_path(advice, name))}" for name in tenancy.paths),
        )
    if shared := [name for name in advice.database.tables if name not in tenancy.columns and name not in tenancy.paths]:
        yield _comment(f"These tables lack the tenant's column, and are shared by all tenants: {', '.join(shared)}.")


def _path(advice: Advice, name: str) -> Iterator[str]:
    for _ in range(_HOPS_MAX):
        key = advice.tenancy.paths.get(name)
        if key is None:
            yield f"{name} {_columns([advice.tenancy.columns[name].column])}"
            return
        columns = advice.database.tables[name].columns
        yield f"{name} {_columns(key.columns)}" + (
            "" if all(columns[one].not_null for one in key.columns) else " if set"
        )
        name = key.target
    yield f"{name} ..."
