"""Finds the process that leads a tenant's shard, for `shardforge_leader`. It uses this process's own shard map.

Any role may ask, because the table supplies only the types of the key.

Invariant: the answer to a role that is not a superuser does not show how its value compares with a shard boundary,
which can be another tenant's value. See docs/internals/pooling.md.
"""

from __future__ import annotations

from collections.abc import Sequence

from shardforge.config.values import is_loopback, is_wildcard, join_address, split_address
from shardforge.encoding.keys import without_values
from shardforge.errors import QueryError
from shardforge.ids import Bounds
from shardforge.shard.client.router import Routed, Router
from shardforge.sql.catalog.descriptors import Table
from shardforge.sql.catalog.kinds import Relation
from shardforge.sql.session.cluster.tenants import tenant_of
from shardforge.sql.session.instance import Instance
from shardforge.sql.session.process import Process

type Leader = tuple[str | None, int | None, int | None]
"""The leader's address, and the shard's id and epoch. Each is None while it is unknown."""


async def leader_of(
    instance: Instance, session: Process, table: Relation | None, texts: Sequence[str | None], *, is_superuser: bool
) -> Leader:
    """Return where a tenant is served. Raises QueryError 42P01 without a table, and the errors of `tenant_of`."""
    if table is None:
        raise QueryError("the relation does not exist", "42P01")
    if not isinstance(table, Table):
        raise QueryError(f'"{table.name}" is not a table', "42809")
    span, client = tenant_of(table, texts, session.settings).span, instance.store.coordinator.client
    shard = shard_of(client.router, span, is_exact=is_superuser)
    if not shard.node:
        await client.locate()
        shard = shard_of(client.router, span, is_exact=is_superuser)
    address = None
    if shard.node and instance.client_address is not None:
        address = seen_from(await instance.client_address(shard.node), session.origin.server)
    return (address, shard.id, shard.descriptor.epoch) if shard.descriptor.epoch else (None, None, None)


def shard_of[R: Routed](router: Router[R], tenant: Bounds, *, is_exact: bool) -> R:
    """Return the tenant's first shard.

    Unless `is_exact`, a boundary among the values of one hash counts only for the value that it was made from. The
    other values of that hash all get the shard in which the hash begins.
    """
    start, end = tenant
    shard = router.shard_of(start)
    if is_exact or shard.descriptor.span.start == start or shard.descriptor.span.end <= end:
        return shard
    return router.shard_of(without_values(start))


def seen_from(address: str | None, reached: tuple[str, int] | None) -> str | None:
    """Adapt a node's address to a client that has `reached` this node at a local address.

    A wildcard or loopback address means this machine, which a remote client knows by another name.
    """
    if not address:
        return None
    host, port = split_address(address)
    if reached is not None and (is_wildcard(host) or (is_loopback(host) and not is_loopback(reached[0]))):
        host = reached[0]
    return join_address(host, port)
