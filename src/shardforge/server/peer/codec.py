"""Encodes the handshake messages with which nodes identify themselves or refuse each other. PURE.

The *dialler* opens the connection, and the *answerer* accepts it. A connection starts with `MAGIC` and a byte that
indicates whether TLS follows. Everything after that is a frame, and the first frame is a HELLO. Malformed input raises
NetworkError 08P01.

If both sides have a cluster key (a shared secret), they prove it to each other. The dialler goes first, so an
unauthenticated peer gets no data from which to guess the key:

    dialler:   HELLO with a nonce                 PROOF
    answerer:                     CHALLENGE             HELLO with a proof, if the dialler's was right
"""

from __future__ import annotations

import hmac

import msgspec

from shardforge.errors import (
    DatabaseError,
    NetworkError,
)
from shardforge.rpc.refusals import decode_error, encode_error
from shardforge.server.peer.frames import HELLO, REFUSAL, Frame, frame, malformed
from shardforge.versions import NEWEST, OLDEST, ClusterVersion

MAGIC = b"SFPEER1\n"
TLS = b"T"
CLEAR = b"C"
REFUSED = b"R"
"""After the magic, the dialler sends `TLS` or `CLEAR`. The other side responds with the same byte, or `REFUSED`."""
OPENING_BYTES = len(MAGIC) + 1

LOWEST_VERSION = int(OLDEST)
HIGHEST_VERSION = int(NEWEST)
"""The range of protocol versions that this release supports. A member uses none below its cluster's version.

Up to version 2, a single node held all locks and commits.
"""

HELLO_BYTES_MAX = 64 * 1024
"""The maximum number of bytes read from a node that has not identified itself."""


class Hello(msgspec.Struct, frozen=True, array_like=True):
    """The identity of the sending node. A node that has not joined a cluster yet has no `cluster_id`."""

    cluster_id: str
    node: int
    lowest: int = LOWEST_VERSION
    highest: int = HIGHEST_VERSION
    unused: bytes | None = None
    """Preserves the layout of earlier versions, so that their nodes can be sent the reason for a refusal."""
    nonce: bytes = b""
    """Random bytes from a dialler that has a cluster key. They request a challenge."""
    proof: bytes = b""
    """The answerer's proof of the key."""
    address: str = ""
    """The dialling member's own address, from which a node that has lost its disk can find its cluster again."""
    claim: int = 0
    run: str = ""
    """`claim` and `run` distinguish two processes that have the same node id (`cluster.claims`).

    `claim` is a fencing number that rises when the id is taken over, and `run` is the random id of the process.
    """


def proofs(secret: str, hello: bytes, challenge: bytes, dialled: int) -> tuple[bytes, bytes]:
    """Compute the dialler's and the answerer's proof for the payload of the dialler's HELLO.

    The proofs cover the id of the `dialled` node, or 0 for any node. So an attacker who listens at one member's address
    cannot relay them to another member.
    """
    transcript = _encoder.encode((hello, challenge, dialled))
    dialler, answerer = (hmac.digest(secret.encode(), side + transcript, "sha256") for side in (b"D", b"A"))
    return dialler, answerer


def check_versions(mine: Hello, theirs: Hello) -> None:
    """Raise NetworkError 08P01 if the two nodes have no protocol version in common."""
    if theirs.highest < LOWEST_VERSION and not theirs.cluster_id:  # a command, or a node that wants to join
        raise NetworkError(
            f"this program's release is too old for the node that it has called: install release {NEWEST.label}",
            "08P01",
        )
    if LOWEST_VERSION <= theirs.highest < mine.lowest:
        version = ClusterVersion(mine.lowest).label
        raise NetworkError(
            f"the release of node {theirs.node} is too old for its cluster, which has version {version}: "
            f"install release {version} or newer there",
            "08P01",
        )
    if max(mine.lowest, theirs.lowest) > min(mine.highest, theirs.highest):
        raise NetworkError(
            f"node {theirs.node} speaks versions {theirs.lowest} to {theirs.highest} of the protocol between nodes, "
            f"node {mine.node} speaks {mine.lowest} to {mine.highest}: stop all nodes, and start all with one release",
            "08P01",
        )


_encoder = msgspec.msgpack.Encoder()
_hello_decoder = msgspec.msgpack.Decoder(Hello)


def hello_frame(hello: Hello) -> bytes:
    """Encode a HELLO frame."""
    return frame(HELLO, hello_payload(hello))


def hello_payload(hello: Hello) -> bytes:
    """Encode the payload of a HELLO."""
    return _encoder.encode(hello)


def read_hello(payload: bytes) -> Hello:
    """Decode the payload of a HELLO. Raises NetworkError 08P01."""
    try:
        hello = _hello_decoder.decode(payload)
    except (msgspec.MsgspecError, UnicodeDecodeError) as error:
        raise malformed(f"a hello: {error}") from None
    if not 0 <= hello.node < 1 << 16 or not 0 <= hello.lowest <= hello.highest:
        raise malformed("a hello with an invalid node id or version range")
    return hello


def refusal_frame(error: DatabaseError) -> bytes:
    """Encode a REFUSAL frame, which carries the reason why the other side is rejected."""
    return frame(REFUSAL, encode_error(error))


def read_refusal(received: Frame) -> DatabaseError:
    """Decode the error in a REFUSAL. Raises NetworkError 08P01 for any other kind of frame."""
    kind, payload = received
    if kind != REFUSAL:
        raise malformed(f"a frame of kind {kind} instead of a hello")
    return decode_error(payload)
