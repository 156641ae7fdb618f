"""Extension uuid-ossp: UUIDs by version. Source: PostgreSQL 15, contrib/uuid-ossp; RFC 4122."""

from __future__ import annotations

import secrets
import uuid

from shardforge.sql.functions.registry import implements

implements("uuid_nil")(lambda: bytes(16))
implements("uuid_ns_dns")(lambda: uuid.NAMESPACE_DNS.bytes)
implements("uuid_ns_url")(lambda: uuid.NAMESPACE_URL.bytes)
implements("uuid_ns_oid")(lambda: uuid.NAMESPACE_OID.bytes)
implements("uuid_ns_x500")(lambda: uuid.NAMESPACE_X500.bytes)
implements("uuid_generate_v1")(lambda: uuid.uuid1().bytes)
implements("uuid_generate_v3")(lambda space, name: uuid.uuid3(uuid.UUID(bytes=space), name).bytes)
implements("uuid_generate_v5")(lambda space, name: uuid.uuid5(uuid.UUID(bytes=space), name).bytes)


@implements("uuid_generate_v1mc")
def uuid_generate_v1mc() -> bytes:
    """By time, with a random address in place of the machine's."""
    return uuid.uuid1(node=secrets.randbits(48) | 1 << 40).bytes
