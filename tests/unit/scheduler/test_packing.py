"""Large messages as msgpack: the bytes of msgspec, made and read in pieces."""

from __future__ import annotations

import msgspec
import pytest

from shardforge.ids import Timestamp, TxnId
from shardforge.raft.messages import Entry, EntryKind, Message, MessageKind
from shardforge.scheduler import sliced
from shardforge.scheduler.packing import packed, unpacked
from shardforge.shard.command import Command, Commit, Forget, Intent, Prepare, Run
from shardforge.sql.remote import messages
from tests.breaths import Counting

TXN, TIME = TxnId(7), Timestamp(9)
LARGE = bytes(range(256)) * (3 * sliced.PIECE // 256) + b"end"
WRITES = [(b"a", b"small"), (b"b", LARGE), (b"c", None), (b"d", bytes(65_535)), (b"e", bytes(65_536))]
ENTRIES = [Entry(4, 2, LARGE), Entry(5, 2, b"x", EntryKind.CONF_CHANGE)]
MESSAGES = {
    "commands": (
        list[Command],
        [Forget(TXN, b"a"), Commit(TXN, TIME, 1, WRITES), Run(3, 1, [Prepare(TXN, TIME, TIME, 1, b"a", WRITES)])],
    ),
    "intent": (Intent, Intent(TXN, TIME, TIME, b"a", LARGE)),
    "raft": (list[tuple[int, Message]], [(1, Message(MessageKind.APPEND, 2, 1, entries=ENTRIES))]),
    "step": (messages.Step, messages.Step(messages.Commit(5), writes=[(b"k", LARGE, False)], text="größer")),
    "15 and 16 items": (list[list[bytes | None]], [[None] * 14 + [LARGE], [None] * 15 + [LARGE]]),
    "many items": (list[bytes], [bytes(20)] * 65_536),
}


@pytest.mark.parametrize("name", MESSAGES)
def test_a_large_message_has_the_bytes_and_the_meaning_that_msgspec_gives_it(name: str) -> None:
    kind, message = MESSAGES[name]
    data, decoder = msgspec.msgpack.encode(message), msgspec.msgpack.Decoder(kind)
    assert packed(message, b"before") == b"before" + data
    assert unpacked(data, decoder) == unpacked(memoryview(data), decoder) == decoder.decode(data)


@pytest.mark.parametrize("end", [-1, sliced.PIECE + 100])
def test_a_large_message_that_ends_early_is_refused(end: int) -> None:
    kind, message = MESSAGES["raft"]
    with pytest.raises(msgspec.MsgspecError):
        unpacked(packed(message)[:end], msgspec.msgpack.Decoder(kind))


def test_others_have_a_turn_after_each_piece_of_a_value(pacer: Counting) -> None:
    data = msgspec.msgpack.encode([bytes(10 * sliced.PIECE)])
    unpacked(data, msgspec.msgpack.Decoder(list[bytes]))
    assert pacer.breaths >= 10
