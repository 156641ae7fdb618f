"""A board gives a reader whole notes in their order, or says that it cannot. A mirror trusts no doubtful catch-up."""

from __future__ import annotations

import random

import pytest

from shardforge.ids import NodeId
from shardforge.shard.calls.copies import Lent
from shardforge.shard.copies.boards import BOARDS, WRITING_MUCH, Board, Page
from shardforge.shard.copies.mirror import Mirror
from shardforge.shard.state.command import Applied, encode_applied
from shardforge.storage import mvcc
from shardforge.storage.memory import MemoryEngine
from shardforge.storage.newest_cache import CacheMemory, NewestCache
from tests.sim.mutation import mutated


def board_in(memory: bytearray) -> Board:
    return Page(memoryview(memory)).boards[0]


def a_slow_reader_gets_the_right_notes_or_none() -> None:
    """The writer is often stopped amid a note: its bytes are there, and the end has not moved."""
    chance, memory = random.Random(1), bytearray(BOARDS * 512)
    board, position, unread, taken, lost = board_in(memory), 0, [], 0, 0
    for number in range(3000):
        note = WRITING_MUCH, number, 0, [chance.randbytes(chance.randrange(30)) for _ in range(chance.randrange(3))]
        end = board.end
        board.post(*note)
        if chance.random() < 0.2:
            try:
                found = board_amid_note(memory, end).notes(0, position, end)
            except Exception as error:  # noqa: BLE001 - a broken build decodes overwritten bytes
                found = [error]
            assert found in (None, unread)
            taken, lost, position, unread = taken + bool(found), lost + (found is None), end, []
        unread.append(note)
    assert taken > 100
    assert lost > 10


def board_amid_note(memory: bytearray, end: int) -> Board:
    board = board_in(bytearray(memory))
    board._words[1] = end
    return board


def a_board_with_another_use_gives_nothing() -> None:
    board = board_in(bytearray(BOARDS * 512))
    board.begin(1)
    board.post(WRITING_MUCH, 1, 0, [b"key"])
    assert board.notes(0, 0, board.end) is None


class Secondary(MemoryEngine):
    """Each catch-up brings the next of some states: an applied index, and whether the list of files has stayed."""

    def __init__(self, *states: tuple[int, bool]) -> None:
        super().__init__()
        self.files = 0
        self._states = list(states)

    def catch_up(self) -> bool:
        index, is_stable = self._states.pop(0)
        self.write([mvcc.put_applied(encode_applied(Applied(index, 1)))])
        return is_stable


def caught_up(written: int, *states: tuple[int, bool]) -> int:
    board = board_in(bytearray(BOARDS * 512))
    board.post_written(written)
    return Mirror(
        NodeId(2), Lent("", 0, 0, 0, 1, []), board, Secondary(*states), NewestCache(CacheMemory(1))
    ).catch_up()


def a_catch_up_beside_a_flush_is_repeated() -> None:
    assert caught_up(5, (5, False), (6, True)) == 6
    assert caught_up(5, *9 * [(5, False)]) == 0


def an_engine_that_lacks_a_written_entry_is_given_up() -> None:
    assert caught_up(5, (4, True)) == 0


GUARDS = {
    a_slow_reader_gets_the_right_notes_or_none: (Board.notes, " + self._note_bytes_max", ""),
    a_board_with_another_use_gives_nothing: (Board.notes, " or self.generation != generation", ""),
    a_catch_up_beside_a_flush_is_repeated: (Mirror._follow_files, "catch_up():", "catch_up() or True:"),
    an_engine_that_lacks_a_written_entry_is_given_up: (Mirror._follow_files, "applied >= written", "True"),
}


@pytest.mark.parametrize("scene", GUARDS)
def test_a_guard_holds(scene) -> None:
    scene()


@pytest.mark.mutant
@pytest.mark.parametrize("scene", GUARDS)
def test_a_build_without_the_guard_is_noticed(scene) -> None:
    with mutated(*GUARDS[scene]), pytest.raises(AssertionError):
        scene()


def test_a_note_with_too_many_keys_is_about_all_keys() -> None:
    board = board_in(bytearray(BOARDS * 512))
    board.post(WRITING_MUCH, 7, 9, [bytes(100)] * 2)
    assert board.notes(0, 0, board.end) == [(WRITING_MUCH, 7, 9, None)]
