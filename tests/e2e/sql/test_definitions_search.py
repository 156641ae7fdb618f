"""The search of definitions under later DDL. `make soak SOAK=definitions` runs many more seeds."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest

from bench.servers import start_postgres, start_shardforge
from tests.combinations.definitions.compare import SEEDS_PER_WORLD, Pair, ask, compare, failed
from tests.combinations.definitions.kinds import KINDS
from tests.combinations.definitions.subjects import SUBJECTS
from tests.combinations.definitions.worlds import COMMON_CHANGES, FUTURES, MIGRATOR, World

pytestmark = pytest.mark.needs("initdb")


@pytest.fixture(scope="module")
def postgres() -> Iterator[str]:
    with start_postgres("fsync=off") as server:
        yield server.dsn


@pytest.mark.slow
def test_postgresql_does_not_differ_from_itself(postgres: str) -> None:
    counts = compare(postgres, postgres, range(len(SUBJECTS) * SEEDS_PER_WORLD), per_world=3)
    assert counts["differences"] == 0
    assert counts["dumps restored"] == len(SUBJECTS)
    assert counts["use without error"] > counts["combinations"] / 2


@pytest.mark.slow
@pytest.mark.parametrize("subject", SUBJECTS)
def test_no_term_kind_or_change_is_misspelt(postgres: str, subject: str) -> None:
    """Both servers would refuse it, and so the search would pass without it."""
    world = World(subject)
    texts = [f"{world.definition(0, 'select', term).made}; SELECT d0(2)" for term in world.terms]
    for name, kind in KINDS.items() if subject == "columns" else ():
        one = world.definition(0, name, "$row.id > 0" if name == "publication" else "$v > 0")
        texts += [f"{one.made}; {one.spelled(text, ())}" for text in (*kind.uses, kind.printed)]
    one = world.definition(0, "default", "true")
    for change in (*world.own_changes, *world.object_changes, *COMMON_CHANGES):
        texts.append(f"{one.made}; {MIGRATOR}; {one.spelled(change, ())}")
    with ExitStack() as stack, Pair([postgres] * 2, stack).database("spelling", *world.setup()) as pair:
        answers = {text: ask(pair.servers[0], f"BEGIN; {text}", "ROLLBACK") for text in texts}
    intended = ("ERROR 2BP01", "ERROR 0A000 constant of the type regrole")
    assert not {text: answer for text, answer in answers.items() if failed(answer) and not answer.startswith(intended)}


@pytest.mark.parametrize("worlds", [1, pytest.param(len(SUBJECTS), marks=pytest.mark.slow)])
def test_definitions_keep_their_meaning_as_in_postgresql(postgres: str, worlds: int, tmp_path: Path) -> None:
    seeds, futures = range(worlds * SEEDS_PER_WORLD), (0, 1, FUTURES - 2, FUTURES - 1)
    with start_shardforge() as node:
        counts = compare(postgres, node.dsn, seeds, per_world=8, futures=futures, scripts=tmp_path)
    assert counts["differences"] == 0, "the output names a script for each group"
    assert counts["combinations"] == worlds * 8 * len(futures)
    assert counts["dumps restored"] == worlds - counts["dumps left out after different DDL"] > worlds / 2
