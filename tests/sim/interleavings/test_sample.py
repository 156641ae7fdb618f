"""Sessions that collide end as in PostgreSQL, or as the manual says. `make soak SOAK=scenes` plays many more scenes."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from tests.interleavings.planted import ACCEPTED, REFUSED
from tests.interleavings.playing import KEEPER, BrokenError, Stage, index_queries
from tests.interleavings.reference import Recorded
from tests.interleavings.sample import OUTCOMES, drawn_scenes, found_scenes
from tests.interleavings.scenes import Scene
from tests.interleavings.schemas import COPIES, DDL, SCHEMAS, Schema
from tests.interleavings.search import Report, play_all
from tests.interleavings.simulated import simulate


@pytest.mark.parametrize("scenes", [found_scenes, drawn_scenes])
def test_the_judge_accepts_the_outcomes_of_the_sample(scenes: Callable[[], list[Scene]]) -> None:
    report, chosen = Report(Recorded(OUTCOMES)), scenes()
    for played in play_all(chosen):
        report.add(*played)
    assert report.accepted.total() == len(chosen), report.text()


@pytest.mark.costly
@pytest.mark.parametrize("scenes", [found_scenes, drawn_scenes])
def test_it_does_so_with_a_shard_key_beside_each_primary_key(
    scenes: Callable[[], list[Scene]], monkeypatch: pytest.MonkeyPatch
) -> None:
    async def create(stage: Stage, schema: Schema) -> None:
        await stage.run(KEEPER, schema.creation())
        for table in schema.tables:
            await stage.run(KEEPER, f"ALTER TABLE {table.name} ADD tenant int DEFAULT 7, SET (shard_key = 'tenant')")

    monkeypatch.setattr(Stage, "create", create)
    report = Report(Recorded(OUTCOMES))
    chosen = [scene for scene in scenes() if scene.schema not in COPIES]  # COPY would notice the additional column
    for played in play_all(chosen):
        report.add(*played)
    assert report.accepted.total() == len(chosen), report.text()


@pytest.mark.parametrize("name", REFUSED)
def test_the_judge_refuses_a_wrong_outcome(name: str) -> None:
    assert REFUSED[name].verdict(Recorded(OUTCOMES))[:2] == (False, REFUSED[name].reason)


@pytest.mark.parametrize("name", ACCEPTED)
def test_the_judge_names_the_rule_that_allows_an_outcome(name: str) -> None:
    assert ACCEPTED[name].verdict(Recorded(OUTCOMES))[:2] == (True, ACCEPTED[name].reason)


def test_a_statement_that_never_ends_is_a_fault_and_the_search_goes_on() -> None:
    scenes = ["plain committed one A:begin A:add B:add", "plain committed one B:add"]
    (_, stuck), (_, following) = play_all(map(Scene.parse, scenes))
    assert isinstance(stuck, BrokenError)
    assert stuck.args[0] == "a statement never ends"
    assert following.tables == ["(1, 2), (2, 0)"]


@pytest.mark.parametrize("one_node", [True, False])
def test_the_check_of_an_index_compares_its_entries_with_the_table(one_node: bool) -> None:
    async def explain(stage: Stage) -> None:
        for schema in SCHEMAS.values():
            await stage.run(KEEPER, schema.creation())
        for statement in (DDL.statements["unique"], *(schema.statements["index"] for schema in COPIES)):
            await stage.run(KEEPER, statement)
        for by_index, by_table in (pair for schema in SCHEMAS.values() for pair in index_queries(schema)):
            assert "Index Only Scan" in await stage.run(KEEPER, f"EXPLAIN {by_index}"), by_index
            assert "Index" not in await stage.run(KEEPER, f"EXPLAIN {by_table}"), by_table

    assert simulate(explain, one_node=one_node) == []
