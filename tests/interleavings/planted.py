"""Outcomes that test the judge. Each is PostgreSQL's outcome of a scene, with some changes."""

from __future__ import annotations

from typing import NamedTuple

from tests.interleavings.judge import Judge, Verdict
from tests.interleavings.playing import Answer, Outcome
from tests.interleavings.reference import Recorded
from tests.interleavings.scenes import Scene


class Planted(NamedTuple):
    reason: str
    """That of the right verdict."""
    scene: str
    answers: dict[int, Answer]
    tables: list[str] | None = None
    waits: bool = True

    def verdict(self, reference: Recorded) -> Verdict:
        scene = Scene.parse(self.scene)
        right = reference.outcome(scene.schema, scene.level, scene.steps)
        answers = [self.answers.get(step, answer) for step, answer in enumerate(right.answers)]
        planted = Outcome(answers, right.sent, right.ended if self.waits else right.sent, self.tables or right.tables)
        return Judge(scene, planted, reference).verdict()


_UNEXPLAINED = "nothing explains the answers and rows"
_TWO_ADD = "plain committed one A:begin A:add B:add A:commit"
_ONE_ADDED = ["(1, 2), (2, 0)"]

REFUSED = {
    "lost update": Planted(_UNEXPLAINED, _TWO_ADD, {}, _ONE_ADDED),
    "skipped row": Planted(_UNEXPLAINED, _TWO_ADD, {2: Answer("UPDATE 0")}, _ONE_ADDED),
    "error without a cause": Planted(_UNEXPLAINED, _TWO_ADD, {2: Answer("23505")}, _ONE_ADDED),
    "conflict": Planted("a 40001 that PostgreSQL lacks", _TWO_ADD, {2: Answer("40001")}, _ONE_ADDED),
    "deadlock": Planted("a 40P01 that PostgreSQL lacks", _TWO_ADD, {2: Answer("40P01")}, _ONE_ADDED),
    "conflict with a rollback": Planted(
        "a 40001 that PostgreSQL lacks",
        "plain repeatable one A:begin A:add B:add A:rollback",
        {2: Answer("40001")},
        ["(1, 1), (2, 0)"],
    ),
    "conflict of a reader": Planted(
        "a 40001 that PostgreSQL lacks", "plain serializable one A:begin A:read B:add A:commit", {3: Answer("40001")}
    ),
    "deadlock without a waiter": Planted(
        "a 40P01 that PostgreSQL lacks", "plain repeatable one A:add B:add", {1: Answer("40P01")}, _ONE_ADDED
    ),
    "victim that has written": Planted(
        _UNEXPLAINED, "plain repeatable one A:begin A:add B:add A:commit", {}, ["(1, 3), (2, 0)"]
    ),
    "orphan": Planted(
        "a constraint is broken",
        "to_code committed one A:begin A:for_update B:child A:recode A:commit",
        {2: Answer("INSERT 0 1")},
        ["(1, 11, 0), (2, 2, 0)", "(1, 2, 0), (2, 1, 0)"],
    ),
    "upsert of a row that has left": Planted(
        _UNEXPLAINED,
        "partial committed one A:begin A:add B:upsert A:close A:commit",
        {2: Answer("INSERT 0 1", "(1, 11)")},
        ["(1, 10, 1, 11), (2, 10, 1, 0)"],
    ),
    "ignored lock": Planted(
        "a statement does not wait", "plain committed one A:begin A:for_share B:add A:commit", {}, waits=False
    ),
    "refused key that is being deleted": Planted(
        "a statement does not wait",
        "plain committed one A:begin A:delete B:insert_first A:commit",
        {2: Answer("23505")},
        ["(2, 0)"],
        waits=False,
    ),
    "ignored deferred key": Planted(
        "a statement does not wait", "deferrable committed one A:begin A:leave B:insert A:rollback", {}, waits=False
    ),
    "dirty read": Planted(
        "a query has the wrong snapshot",
        "plain committed one A:begin A:add B:read_first A:commit",
        {2: Answer("SELECT 1", "(2)")},
    ),
    "order against real time": Planted(
        _UNEXPLAINED, "plain committed one A:add B:take", {1: Answer("UPDATE 1", "(0)")}
    ),
    "claim of a changed row": Planted(
        _UNEXPLAINED,
        "plain repeatable one A:begin A:read B:add_second C:begin C:for_update A:claim A:commit C:commit",
        {5: Answer("SELECT 1", "(2)"), 6: Answer("COMMIT")},
    ),
    "write skew": Planted(
        _UNEXPLAINED,
        "plain serializable one A:begin A:read B:begin B:read A:add B:add_second A:commit B:commit",
        {7: Answer("COMMIT")},
        ["(1, 2), (2, 1)"],
    ),
}

ACCEPTED = {
    "restart": Planted(
        "a statement has begun again",
        "plain committed one A:begin A:add B:add_found A:add_second A:commit",
        {2: Answer("UPDATE 1", "(2)")},
        ["(1, 2), (2, 11)"],
    ),
    "refused key that is only updated": Planted(
        "a key that exists is refused at once",
        "plain committed one A:begin A:add B:insert_first A:delete A:commit",
        {2: Answer("23505")},
        ["(2, 0)"],
        waits=False,
    ),
    "changed read": Planted(
        "a transaction must be retried",
        "plain serializable one A:begin A:read_first B:add A:add_second A:commit",
        {4: Answer("40001")},
        _ONE_ADDED,
    ),
    "newer parent": Planted(
        "a foreign key accepts a parent that is newer than the snapshot",
        "to_code repeatable one A:begin A:read B:delete_child B:insert A:child_of_new A:commit",
        {4: Answer("INSERT 0 1"), 5: Answer("COMMIT")},
        ["(1, 1, 0), (11, 11, 0), (2, 2, 0)", "(11, 11, 0)"],
    ),
}
