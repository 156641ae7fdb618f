"""The bytes between nodes: what is written is read, however it is cut, and nothing else is accepted."""

from __future__ import annotations

import contextlib
import itertools

import pytest
from hypothesis import given
from hypothesis import strategies as st

from shardforge.errors import (
    ConsensusError,
    DatabaseError,
    NetworkError,
    QueryError,
    StorageError,
    TransactionError,
)
from shardforge.rpc.refusals import decode_error, encode_error
from shardforge.server.peer import codec, frames, large_frames

KINDS = st.sampled_from([frames.FRAME, frames.CALL, frames.ANSWER, frames.ERROR, frames.HELLO])
FRAMES = st.lists(st.tuples(KINDS, st.binary(max_size=300)), max_size=6)
TEXT = st.text(max_size=40)


def payload_of(parts: tuple[bytes, bytes]) -> bytes:
    """What a frame's reader gives of it."""
    [(_, payload)] = frames.FrameReader().feed(b"".join(parts))
    return payload


@pytest.mark.parametrize("piece", [1 << 16, 1 << 20])
def test_a_large_frame_is_given_in_pieces(piece: int) -> None:
    large = bytes(range(256)) * (frames.LARGE_BYTES // 256) + b"more"
    sent = [(frames.CALL, b"before"), (frames.FRAME, large), (frames.ANSWER, b"behind"), (frames.FRAME, b"")]
    stream = b"".join(frames.frame(kind, payload) for kind, payload in sent)
    for damaged in (False, True):
        reader, found = frames.FrameReader(), []
        for start in range(0, len(stream), piece):
            found += reader.feed(stream[start : start + piece])
        assert reader.has_large
        header, pieces = reader.large_frame()
        if damaged:
            with pytest.raises(NetworkError, match="checksum"):
                large_frames.joined(header, [*pieces[:-1], pieces[-1][:-1] + b"x"])
        else:
            assert large_frames.joined(header, pieces) == (frames.FRAME, b"", large)
            assert found + reader.behind_large() == [sent[0], *sent[2:]]


@pytest.mark.parametrize("cut", [1, 9, 12, 300])
def test_the_body_of_a_large_call_or_answer_is_given_apart(cut: int) -> None:
    body = bytes(range(256)) * 4
    for head, _ in (frames.call(7, b"a.method", body), frames.answer(frames.ERROR, 7, body)):
        header, before = head[: frames.HEADER_BYTES], head[frames.HEADER_BYTES :]
        payload = before + body
        assert large_frames.joined(header, [payload[:cut], payload[cut:]])[1:] == (before, body)


@given(FRAMES, st.lists(st.integers(0, 2000), max_size=8))
def test_frames_survive_any_cut(sent: list[tuple[int, bytes]], cuts: list[int]) -> None:
    stream = b"".join(frames.frame(kind, payload) for kind, payload in sent)
    edges = [0, *sorted(min(cut, len(stream)) for cut in cuts), len(stream)]
    reader = frames.FrameReader()
    read = [frame for a, b in itertools.pairwise(edges) for frame in reader.feed(stream[a:b])]
    assert read == sent


@given(st.binary(min_size=1, max_size=200), st.data())
def test_a_damaged_frame_is_refused(payload: bytes, data: st.DataObject) -> None:
    whole = bytearray(frames.frame(frames.FRAME, payload))
    at = data.draw(st.integers(4, len(whole) - 1), label="byte")  # a wrong length would make it wait
    whole[at] ^= 1 << data.draw(st.integers(0, 7), label="bit")
    with pytest.raises(NetworkError) as caught:
        frames.FrameReader().feed(bytes(whole))
    assert caught.value.sqlstate == "08P01"


@given(st.lists(st.binary(max_size=64), max_size=8))
def test_random_bytes_are_refused_or_wait_for_more(chunks: list[bytes]) -> None:
    reader = frames.FrameReader()
    with contextlib.suppress(NetworkError):
        for chunk in chunks:
            assert reader.feed(chunk) == []


@given(st.binary(max_size=200))
def test_hostile_payloads_are_refused(payload: bytes) -> None:
    for read in (codec.read_hello, frames.read_call, frames.read_answer, decode_error):
        with contextlib.suppress(NetworkError):
            read(payload)


def test_a_frame_longer_than_allowed_is_refused_by_its_header() -> None:
    reader = frames.FrameReader(payload_bytes_max=10)
    with pytest.raises(NetworkError, match="11 bytes"):
        reader.feed(frames.frame(frames.FRAME, bytes(11))[: frames.HEADER_BYTES])


@given(st.text(max_size=40), st.integers(0, 65535))
def test_hello_round_trip(cluster: str, node: int) -> None:
    hello = codec.Hello(cluster, node)
    [(_, payload)] = frames.FrameReader().feed(codec.hello_frame(hello))
    assert codec.read_hello(payload) == hello


@given(st.integers(0, 2**64 - 1), st.binary(max_size=40), st.binary(max_size=99))
def test_call_round_trip(call_id: int, method: bytes, body: bytes) -> None:
    assert frames.read_call(payload_of(frames.call(call_id, method, body))) == (call_id, method, body)
    assert frames.read_answer(payload_of(frames.answer(frames.ANSWER, call_id, body))) == (call_id, body)


@given(
    st.sampled_from([ConsensusError, DatabaseError, NetworkError, QueryError, StorageError, TransactionError]),
    TEXT,
    TEXT,
    TEXT,
)
def test_error_round_trip(family: type[DatabaseError], message: str, detail: str, hint: str) -> None:
    error = decode_error(encode_error(family(message, "22012", detail=detail, hint=hint)))
    assert type(error) is family
    fields = (error.message, error.sqlstate, error.detail, error.hint)
    assert fields == (message, "22012", detail, hint)


def test_an_error_with_a_lone_surrogate_is_sent() -> None:
    assert decode_error(encode_error(QueryError("a\ud800b"))).message == "a?b"


@pytest.mark.parametrize(
    ("lowest", "highest", "agree"),
    [(1, 1, True), (0, 1, True), (1, 9, True), (2, 3, False), (0, 0, False)],
)
def test_versions(lowest: int, highest: int, agree: bool) -> None:
    mine, theirs = codec.Hello("c", 1, 1, 1), codec.Hello("c", 2, lowest, highest)
    if agree:
        codec.check_versions(mine, theirs)
    else:
        with pytest.raises(NetworkError, match=f"node 2 speaks versions {lowest} to {highest}"):
            codec.check_versions(mine, theirs)
