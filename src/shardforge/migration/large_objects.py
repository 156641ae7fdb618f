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
_AT_ONCE: Final = 100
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


def mirror(sides: Sides, origin: Server, goal: Server, *, at_rest: bool) -> None:
    """Make the large objects of `goal` equal to those of `origin`, or report a loss.

    `at_rest` means that writes to `origin` must have stopped. Raises: 55000 if they have not.
    """
    hashes: dict[int, int] = {}
    with origin.connect() as reader, goal.connect() as writer:
        reader.execute(_SNAPSHOT)
        wanted = _listing(reader)
        try:
            if wanted or sides.recall(MIRRORED):
                hashes = _hashes(reader, wanted, wanted)
                _update(sides, reader, writer, wanted, hashes)
        except psycopg.errors.InsufficientPrivilege as error:
            sides.losses.add(KIND, f"large objects are not copied: {reason_of(error)}")
    if at_rest and not _is_at_rest(origin, wanted, hashes):
        hint = "Stop all writes to it, end its open transactions, and run the command again."
        raise QueryError(f"{origin.side} is still writing to large objects", "55000", hint=hint)


def _is_at_rest(origin: Server, wanted: dict[int, _Metadata], hashes: dict[int, int]) -> bool:
    """Whether `origin` has no open or newly committed writes to large objects.

    The contents are hashed again, because an in-place write changes nothing else that the owner can see.
    """
    if hashes:
        with origin.connect() as reader:
            reader.execute(_SNAPSHOT)
            if _listing(reader) != wanted or _hashes(reader, hashes, wanted) != hashes:
                return False
    return not origin.rows(_BEING_WRITTEN) and _listing(origin.connection) == wanted


def _update(
    sides: Sides, reader: Connection, writer: Connection, wanted: dict[int, _Metadata], hashes: dict[int, int]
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
    for some in batched(changed, _AT_ONCE, strict=False):
        with writer.transaction():
            for oid in some:
                if oid in present:
                    writer.execute("SELECT lo_unlink(%s::oid)", [oid])
                if oid in wanted:
                    _copy(reader, writer, oid, wanted[oid])
                checksum ^= present.get(oid, 0) ^ hashes.get(oid, 0)
        sides.remember(MIRRORED, f"{checksum:x}")
    copied = {oid: hashes[oid] for oid in changed if oid in wanted}
    if changed and (_listing(writer) != wanted or _hashes(writer, copied, wanted) != copied):
        raise QueryError("the large objects differ after being copied", "55000", hint="Stop other writes to them.")
    sides.say(f"All {len(wanted)} large objects are equal, and {len(copied)} were copied.")


def _default_grants(owner: str) -> frozenset[tuple[str, str, bool]]:
    return frozenset({("SELECT", owner, False), ("UPDATE", owner, False)})


def _listing(connection: Connection) -> dict[int, _Metadata]:
    grants = defaultdict(set)
    for oid, public, grantee, right, passes in connection.execute(_GRANTS):
        grants[oid].add((right, "PUBLIC" if public else quote_identifier(grantee), passes))
    found = {}
    for oid, name, comment, is_default in connection.execute(_OBJECTS):
        owner = quote_identifier(name)
        found[oid] = _Metadata(owner, comment, _default_grants(owner) if is_default else frozenset(grants[oid]))
    return found


def _hashes(connection: Connection, oids: Iterable[int], listing: dict[int, _Metadata]) -> dict[int, int]:
    """Return a hash of each object's OID, metadata and contents."""
    found = {}
    for some in batched(oids, _AT_ONCE, strict=False):
        for oid, digest in _digests(connection, some).items():
            owner, comment, grants = listing[oid]
            described = json.dumps([oid, owner, comment, sorted(grants)]).encode()
            found[oid] = int.from_bytes(sha256(described + digest).digest())
    return found


def _digests(connection: Connection, oids: Sequence[int]) -> dict[int, bytes]:
    """Hash the contents in chunks on the server, so that they are not sent over the network."""
    found, left, offset = dict.fromkeys(oids, b""), list(oids), 0
    while left:
        pieces = connection.execute(_HASHES, (offset, PIECE_BYTES, left)).fetchall()
        found.update((oid, sha256(found[oid] + hashed).digest()) for oid, _, hashed in pieces)
        left, offset = [oid for oid, length, _ in pieces if length == PIECE_BYTES], offset + PIECE_BYTES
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
        for right, to, passes in sorted(grants, key=lambda grant: (grant[1] != owner, grant)):
            statements.append(f"GRANT {right} ON {name} TO {to}{' WITH GRANT OPTION' * passes}")
    writer.execute("; ".join(statements).encode())
