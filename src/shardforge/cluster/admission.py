"""Decides whether a node may join a cluster without the cluster key or a certificate. PURE.

This is allowed only if joining grants no new privilege: all nodes are on loopback, where any client is the superuser
anyway.
"""

from __future__ import annotations

from collections.abc import Iterable

from shardforge.config import ClusterConfig, SecurityConfig, split_address
from shardforge.config.values import is_loopback


def beyond_loopback(addresses: Iterable[str]) -> bool:
    """Whether any of these addresses may be reachable from another machine.

    Host names and malformed addresses are assumed to be reachable.
    """
    try:
        return not all(is_loopback(split_address(address)[0]) for address in addresses if address)
    except ValueError:
        return True


def is_exposed(cluster: ClusterConfig) -> bool:
    """Whether a node listens or is advertised beyond loopback."""
    return beyond_loopback((cluster.bind_address, cluster.advertise_address))


def can_prove(security: SecurityConfig, secret: str) -> bool:
    """Whether a new node has a key or a certificate, or is configured not to require one."""
    return bool(secret or security.tls_ca or not security.require_cluster_key)
