"""Copies large objects from one side of a migration to the other, and verifies the copies.

Logical decoding does not report changes to large objects. Every call of `mirror` therefore hashes all of them on both
sides, and copies those that differ. If they cannot be copied, it reports a loss, which the user must accept.
"""

from __future__ import annotations

import json
from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from functools import reduce
from hashlib import sha256
from itertools import batched, count
from operator import xor
from typing import Final, NamedTuple

import psycopg

from shardforge.errors import QueryError
from shardforge.migration.findings import Finding, listed
from shardforge.migration.servers import Connection, Server, reason_of
from shardforge.migration.sides import Sides
from shardforge.sql.catalog.quoting import quote_identifier, quote_literal

KIND: Final = "large-objects"
MIRRORED: Final = "large_objects"
"""The name under which the checksum of all objects is stored after a copy.

Objects at the destination may be replaced or removed only if they still match this checksum.
"""
PIECE_BYTES: Final = 1 << 20
_BATCH_SIZE: Final = 100
_SNAPSHOT: Final = "BEGIN ISOLATION LEVEL REPEATABLE READ, READ ONLY"
_OBJECTS: Final = """
    SELECT m.oid, pg_get_userbyid(lomowner), description, lomacl IS NULL FROM pg_largeobject_metadata m
    LEFT JOIN pg_description ON objoid = m.oid AND classoid = 'pg_largeobject'::regclass"""
_GRANTS: Final = """
    SELECT m.oid, grantee = 0, pg_get_userbyid(grantee), privilege_type, is_grantable
    FROM (SELECT * FROM pg_largeobject_metadata WHERE cardinality(lomacl) > 0) m, aclexplode(lomacl)"""
_HASHES: Final = """
    SELECT o, length(piece), sha256(piece)
    FROM (SELECT o, lo_get(o, %s::int8, %s::int4) AS piece FROM unnest(%s::oid[]) o OFFSET 0) pieces"""
_BEING_WRITTEN: Final = """
    SELECT FROM pg_locks JOIN pg_database d ON d.oid = database
    WHERE datname = current_database() AND relation = 'pg_largeobject'::regclass AND mode = 'RowExclusiveLock'
        AND virtualtransaction IN (SELECT virtualtransaction FROM pg_locks WHERE locktype = 'transactionid')"""


class _Metadata(NamedTuple):
    """The metadata of a large object. Role names are quoted."""

    owner: str
    comment: str | None
    grants: frozenset[tuple[str, str, bool]]
    """Tuples of (privilege, grantee, grant option)."""


def obstacles(source: Server) -> Iterator[Finding]:
    """Check that the source user can read all large objects."""
    if why := source.refusal("SELECT count(lo_get(oid, 0, 0)) FROM pg_largeobject_metadata"):
        yield Finding("large objects", f"they are not copied: {why}", blocks=False, loss=KIND)


def mirror(sides: Sides, origin: Server, destination: Server, *, at_rest: bool) -> None:
    """Make the large objects of `destination` equal to those of `origin`, or report a loss.

    `at_rest` means that writes to `origin` must have stopped. Raises: 55000 if they have not.
    """
    hashes: dict[int, int] = {}
    with origin.connect() as reader, destination.connect() as writer:
        reader.execute(_SNAPSHOT)
        origin_objects = _listing(reader)
        try:
            if origin_objects or sides.recall(MIRRORED):
                hashes = _hashes(reader, origin_objects, origin_objects)
                _update(sides, reader, writer, origin_objects, hashes)
        except psycopg.errors.InsufficientPrivilege as error:
            sides.losses.add(KIND, f"large objects are not copied: {reason_of(error)}")
    if at_rest and not _writes_have_stopped(origin, origin_objects, hashes):
        hint = "Stop all writes to it, end its open transactions, and run the command again."
        raise QueryError(f"{origin.side} is still writing to large objects", "55000", hint=hint)


def _writes_have_stopped(origin: Server, origin_objects: dict[int, _Metadata], hashes: dict[int, int]) -> bool:
    """Whether `origin` has no open or newly committed writes to large objects.

    The contents are hashed again, because an in-place write changes nothing else that the owner can see.
    """
    if hashes:
        with origin.connect() as reader:
            reader.execute(_SNAPSHOT)
            if _listing(reader) != origin_objects or _hashes(reader, hashes, origin_objects) != hashes:
                return False
    return not origin.rows(_BEING_WRITTEN) and _listing(origin.connection) == origin_objects


def _update(
    sides: Sides, reader: Connection, writer: Connection, origin_objects: dict[int, _Metadata], hashes: dict[int, int]
) -> None:
    listing = _listing(writer)
    present = _hashes(writer, listing, listing)
    changed = sorted({oid for oid, _ in present.items() ^ hashes.items()})
    checksum = reduce(xor, present.values(), 0)
    if sides.recall(MIRRORED) != f"{checksum:x}":
        if stale := [str(oid) for oid in changed if oid in present]:
            why = f"they were modified at the destination. Remove the ones that differ there ({listed(stale)})"
            sides.losses.add(KIND, f"large objects are not copied: {why}")
            return
        sides.remember(MIRRORED, f"{checksum:x}")
    for batch in batched(changed, _BATCH_SIZE, strict=False):
        with writer.transaction():
            for oid in batch:
                if oid in present:
                    writer.execute("SELECT lo_unlink(%s::oid)", [oid])
                if oid in origin_objects:
                    _copy(reader, writer, oid, origin_objects[oid])
                checksum ^= present.get(oid, 0) ^ hashes.get(oid, 0)
        sides.remember(MIRRORED, f"{checksum:x}")
    copied = {oid: hashes[oid] for oid in changed if oid in origin_objects}
    if changed and (_listing(writer) != origin_objects or _hashes(writer, copied, origin_objects) != copied):
        raise QueryError("the large objects differ after being copied", "55000", hint="Stop other writes to them.")
    sides.say(f"All {len(origin_objects)} large objects are equal, and {len(copied)} were copied.")


def _default_grants(owner: str) -> frozenset[tuple[str, str, bool]]:
    return frozenset({("SELECT", owner, False), ("UPDATE", owner, False)})


def _listing(connection: Connection) -> dict[int, _Metadata]:
    grants = defaultdict(set)
    for oid, public, grantee, privilege, is_grantable in connection.execute(_GRANTS):
        grants[oid].add((privilege, "PUBLIC" if public else quote_identifier(grantee), is_grantable))
    found = {}
    for oid, name, comment, is_default in connection.execute(_OBJECTS):
        owner = quote_identifier(name)
        found[oid] = _Metadata(owner, comment, _default_grants(owner) if is_default else frozenset(grants[oid]))
    return found


def _hashes(connection: Connection, oids: Iterable[int], listing: dict[int, _Metadata]) -> dict[int, int]:
    """Return a hash of each object's OID, metadata and contents."""
    found = {}
    for batch in batched(oids, _BATCH_SIZE, strict=False):
        for oid, digest in _digests(connection, batch).items():
            owner, comment, grants = listing[oid]
            described = json.dumps([oid, owner, comment, sorted(grants)]).encode()
            found[oid] = int.from_bytes(sha256(described + digest).digest())
    return found


def _digests(connection: Connection, oids: Sequence[int]) -> dict[int, bytes]:
    """Hash the contents in chunks on the server, so that they are not sent over the network."""
    found, pending, offset = dict.fromkeys(oids, b""), list(oids), 0
    while pending:
        pieces = connection.execute(_HASHES, (offset, PIECE_BYTES, pending)).fetchall()
        found.update((oid, sha256(found[oid] + hashed).digest()) for oid, _, hashed in pieces)
        pending, offset = [oid for oid, length, _ in pieces if length == PIECE_BYTES], offset + PIECE_BYTES
    return found


def _copy(reader: Connection, writer: Connection, oid: int, metadata: _Metadata) -> None:
    writer.execute("SELECT lo_create(%s::oid)", [oid])
    for offset in count(0, PIECE_BYTES):
        [(piece,)] = reader.execute(
            "SELECT lo_get(%s::oid, %s::int8, %s::int4)", (oid, offset, PIECE_BYTES), binary=True
        )
        if piece:
            writer.execute("SELECT lo_put(%s::oid, %s::int8, %b)", (oid, offset, piece))
        if len(piece) < PIECE_BYTES:
            break
    name, (owner, comment, grants) = f"LARGE OBJECT {oid}", metadata
    statements = [f"ALTER {name} OWNER TO {owner}"]
    if comment is not None:
        statements.append(f"COMMENT ON {name} IS {quote_literal(comment)}")
    if grants != _default_grants(owner):
        statements.append(f"REVOKE ALL ON {name} FROM {owner}")
        for privilege, to, is_grantable in sorted(grants, key=lambda grant: (grant[1] != owner, grant)):
            statements.append(f"GRANT {privilege} ON {name} TO {to}{' WITH GRANT OPTION' * is_grantable}")
    writer.execute("; ".join(statements).encode())
