"""Creates the internal session in which background jobs change the catalog."""

from __future__ import annotations

from shardforge.ids import META_SHARD
from shardforge.sql.catalog.descriptors import SUPERUSER
from shardforge.sql.catalog.snapshot import CatalogSnapshot
from shardforge.sql.session.instance import Instance
from shardforge.sql.session.session import Session


def upkeep_session(instance: Instance, catalog: CatalogSnapshot, *, lock_timeout: str) -> Session:
    """Create a superuser session, overriding the user-configured defaults that could keep a job from finishing."""
    owner = catalog.role_by_id(SUPERUSER)
    assert owner is not None, "the first role cannot be dropped"
    session = Session(instance, user=owner.name, database=catalog.database.name)
    session.serve_upkeep()
    instance.remove(session)  # not counted as a database user, so DROP DATABASE does not wait for it
    for name, value in (("lock_timeout", lock_timeout), ("transaction_timeout", "0"), ("transaction_read_only", "off")):
        session.settings.set(name, value, local=False)
    return session


def may_change_catalog(instance: Instance) -> bool:
    """Whether the catalog is writable. A standby replicates its primary's definitions and must not change them."""
    coordinator = instance.catalog.coordinator
    return META_SHARD not in coordinator.frozen and not coordinator.write_gate.is_shut
