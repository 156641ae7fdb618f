"""HTTP/2 frames as a gRPC client would not send them."""

from __future__ import annotations

import struct

PREFACE = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + b"\0\0\0\x04\0\0\0\0\0"
DATA, HEADERS, RST_STREAM, PING, GOAWAY, CONTINUATION = 0, 1, 3, 6, 7, 9
END_STREAM, END_HEADERS, PADDED = 1, 4, 8
QUERY = "/shardforge.v1.DatabaseService/ExecuteQuery"
CHECK = "/grpc.health.v1.Health/Check"
WATCH = "/grpc.health.v1.Health/Watch"
METRICS = "/shardforge.v1.DatabaseService/GetMetrics"
REFLECT = "/grpc.reflection.v1alpha.ServerReflection/ServerReflectionInfo"


def frame(kind: int, flags: int, stream: int, payload: bytes = b"") -> bytes:
    return struct.pack("!IBI", len(payload) << 8 | kind, flags, stream) + payload


def fields(method: str) -> bytes:
    pairs = {":method": "POST", ":scheme": "http", ":path": method, ":authority": "x"}
    pairs |= {"content-type": "application/grpc", "te": "trailers"}
    return b"".join(b"\0%c%s%c%s" % (len(k), k.encode(), len(v), v.encode()) for k, v in pairs.items())


def call(stream: int, method: str, announced: int = 0, sent: int = 0) -> bytes:
    """A call whose message is announced, and sent in part."""
    data = struct.pack("!BI", 0, announced) + bytes(sent)
    parts = [frame(DATA, 0, stream, data[at : at + 16384]) for at in range(0, len(data), 16384)]
    return frame(HEADERS, END_HEADERS, stream, fields(method)) + b"".join(parts)
