"""Chance: a seed is one session's, and has no say in UUIDs."""

from __future__ import annotations

from tests.inprocess import run, session_of


async def test_a_seed_repeats_the_numbers_of_its_own_session_only(node) -> None:
    seeded, other = session_of(node), session_of(node)
    rounds = []
    for _ in range(2):
        await run(seeded, "SELECT setseed(0.5)")
        [(others,)] = await run(other, "SELECT random()")
        [(own, made)] = await run(seeded, "SELECT random(), gen_random_uuid()")
        rounds.append((own, others, made))
    assert [first == second for first, second in zip(*rounds, strict=True)] == [True, False, False]
