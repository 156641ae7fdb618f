"""Extension uuid-ossp: UUIDs by version. Source: PostgreSQL 15, contrib/uuid-ossp; RFC 4122."""

from __future__ import annotations

import hashlib
import secrets
import uuid
from collections.abc import Callable
from functools import partial
from typing import Any

from shardforge.scheduler import sliced
from shardforge.sql.functions.context import EvalContext
from shardforge.sql.functions.registry import implements
from shardforge.sql.functions.strings.encoding import digested
from shardforge.sql.functions.strings.text import concatenate
from shardforge.sql.functions.uuids import uuid_of_now


def _of_name(version: int, make: Callable[..., Any], namespace: bytes, name: str) -> bytes:
    digest = digested(partial(make, usedforsecurity=False), concatenate(namespace, sliced.encoded(name))).digest()
    return uuid.UUID(bytes=digest[:16], version=version).bytes


implements("uuid_nil")(lambda: bytes(16))
implements("uuid_ns_dns")(lambda: uuid.NAMESPACE_DNS.bytes)
implements("uuid_ns_url")(lambda: uuid.NAMESPACE_URL.bytes)
implements("uuid_ns_oid")(lambda: uuid.NAMESPACE_OID.bytes)
implements("uuid_ns_x500")(lambda: uuid.NAMESPACE_X500.bytes)
implements("uuid_generate_v1", context=True)(lambda context: uuid_of_now(context, uuid.getnode()))
implements("uuid_generate_v3")(partial(_of_name, 3, hashlib.md5))
implements("uuid_generate_v5")(partial(_of_name, 5, hashlib.sha1))


@implements("uuid_generate_v1mc", context=True)
def uuid_generate_v1mc(context: EvalContext) -> bytes:
    """Generate a time-based UUID with a random address instead of the machine's MAC address."""
    return uuid_of_now(context, secrets.randbits(48) | 1 << 40)
