"""The benchmark of whole applications: its comparison of answers, and its figures."""

from __future__ import annotations

from uuid import UUID

import pytest

from bench.applications.answers import Answer, differences, masked
from bench.applications.main import figures
from bench.applications.measuring import Phase, Run, growth
from bench.applications.synapse import Synapse
from bench.applications.wagtail import Wagtail

A, B, C, D = (str(UUID(int=n)) for n in range(4))


def answers(*bodies: object, port: int = 12000, path: str = "/") -> list[Answer]:
    return [Answer(f"http://127.0.0.1:{port}{path}", 200, body) for body in bodies]


def test_ids_ports_times_and_the_order_of_keys_make_no_difference() -> None:
    theirs = answers(A, B, {A: "$" + "a" * 43, B: "$" + "b" * 43}, "2020-01-31T23:59:59.5Z")
    ours = answers(D, C, {C: "$" + "c" * 43, D: "$" + "d" * 43}, "2020-02-01T00:00:01Z", port=13000)
    assert differences(theirs, ours) == []


@pytest.mark.parametrize("wrong", [[D, C, 1], [C, C, 1], [C, D, 2], [C, D, "1"], [C, D], [C, None, 1]])
def test_another_order_object_or_value_is_a_difference(wrong: object) -> None:
    (found,) = differences(answers(A, B, [A, B, 1]), answers(C, D, wrong))
    assert found.startswith("answer 2,")


def test_another_status_or_a_missing_answer_is_a_difference() -> None:
    assert differences([Answer("/", 200, "")], [Answer("/", 201, "")])
    assert differences(answers(1, 2), answers(1))


def test_a_masked_field_still_shows_whether_it_is_null() -> None:
    assert masked([{"age": 1}], {"age"}) == masked([{"age": 2}], {"age"}) != masked([{"age": None}], {"age"})


def test_a_page_is_compared_without_its_token_and_ages() -> None:
    def page(token: str, age: str, title: str) -> list[Answer]:
        return [Wagtail.comparable(*answers(f'<input value="{token * 64}"><td>{age}</td><td>{title}</td>'))]

    assert not differences(page("a", "Just now", "amber"), page("b", "2\xa0minutes ago", "amber"))
    assert differences(page("a", "Just now", "amber"), page("a", "Just now", "cedar"))


def test_only_the_hits_of_a_searchs_last_rank_may_be_others() -> None:
    def search(*texts: str) -> list[Answer]:
        hits = [{"rank": -n, "result": {"content": text}} for n, text in enumerate(texts)]
        body = {"search_categories": {"room_events": {"results": hits}}}
        return [Synapse.comparable(*answers(body, path="/v3/search"))]

    assert not differences(search("amber", "cedar"), search("amber", "grove"))
    assert differences(search("amber", "cedar"), search("grove", "cedar"))


def test_counters_grow_by_reason_and_may_be_absent() -> None:
    def metrics(**counts: float) -> str:
        return "".join(f'shardforge_plans_made_total{{reason="{reason}"}} {n}\n' for reason, n in counts.items())

    assert growth("plans_made", metrics(a=1.0, b=2.0), metrics(a=4.0, b=2.0, c=1.0)) == {"a": 3, "c": 1}
    assert growth("planning_seconds", "", metrics(a=1.0)) == {}


def test_figures_are_medians_less_the_cost_at_rest() -> None:
    def runs(*seconds: float) -> list[Run]:
        return [Run({"fill": Phase(n, 2, {"plans_made": {"a": n}, "planning_seconds": {}})}, 0.5) for n in seconds]

    assert figures({"postgresql": runs(2, 3, 3), "shardforge": runs(3, 99, 7)}) == {
        "postgresql": {"fill": 2, "rest_per_s": 0.5},
        "shardforge": {"fill": 6, "rest_per_s": 0.5},
        "ratio": {"fill": 3},
        "plans_made": {"fill": {"a": 7}},
        "planning_seconds": {"fill": {}},
    }
