"""How nodes introduce themselves, or refuse each other. PURE.

A connection begins with `MAGIC` and a byte that says whether TLS follows. After that everything is a frame, and the
first one is a HELLO. Bytes that are not this raise NetworkError 08P01.

Where both sides hold a cluster key, they prove it to each other. The dialler proves it first, so a stranger gets
nothing to guess the key from:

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
"""After the magic: the byte of whoever dials (`TLS` or `CLEAR`), answered with the same byte, or `REFUSED`."""
OPENING_BYTES = len(MAGIC) + 1

LOWEST_VERSION = int(OLDEST)
HIGHEST_VERSION = int(NEWEST)
"""Members speak nothing below their cluster's version. Up to version 2, one node held the locks and commits of all."""

HELLO_BYTES_MAX = 64 * 1024
"""More than this is not read from a node that has not said who it is."""


class Hello(msgspec.Struct, frozen=True, array_like=True):
    """The identity of the node that speaks. A node that does not belong to a cluster yet has no `cluster_id`."""

    cluster_id: str
    node: int
    lowest: int = LOWEST_VERSION
    highest: int = HIGHEST_VERSION
    unused: bytes | None = None
    """This keeps the layout of earlier versions, whose nodes can so be told why they are refused."""
    nonce: bytes = b""
    """A dialler that holds a cluster key sends random bytes, and so asks for a challenge."""
    proof: bytes = b""
    """The answerer proves the key with this."""
    address: str = ""
    """Where a member that dials is reached, for a node that has lost its disk and with it all addresses."""
    claim: int = 0
    run: str = ""
    """With these, two processes that have one id are told apart (`cluster.claims`)."""


def proofs(secret: str, hello: bytes, challenge: bytes, dialled: int) -> tuple[bytes, bytes]:
    """The dialler's proof and the answerer's, for the payload of the dialler's HELLO.

    They name the `dialled` node, 0 for any, so that whoever takes a member's address cannot pass them on to another.
    """
    said = _encoder.encode((hello, challenge, dialled))
    dialler, answerer = (hmac.digest(secret.encode(), side + said, "sha256") for side in (b"D", b"A"))
    return dialler, answerer


def check_versions(mine: Hello, theirs: Hello) -> None:
    """Raise NetworkError 08P01 when the two have no version of the protocol in common."""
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
    """A HELLO."""
    return frame(HELLO, hello_payload(hello))


def hello_payload(hello: Hello) -> bytes:
    """The payload of a HELLO."""
    return _encoder.encode(hello)


def read_hello(payload: bytes) -> Hello:
    """The HELLO in a payload. Raises NetworkError 08P01."""
    try:
        hello = _hello_decoder.decode(payload)
    except (msgspec.MsgspecError, UnicodeDecodeError) as error:
        raise malformed(f"a hello: {error}") from None
    if not 0 <= hello.node < 1 << 16 or not 0 <= hello.lowest <= hello.highest:
        raise malformed("a hello of an impossible node")
    return hello


def refusal_frame(error: DatabaseError) -> bytes:
    """A REFUSAL: why the other side may not come in."""
    return frame(REFUSAL, encode_error(error))


def read_refusal(received: Frame) -> DatabaseError:
    """The error in a REFUSAL. Raises NetworkError 08P01 for another frame."""
    kind, payload = received
    if kind != REFUSAL:
        raise malformed(f"a frame of kind {kind} in place of a hello")
    return decode_error(payload)
