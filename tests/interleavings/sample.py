"""The sample of scenes. Record PostgreSQL's outcomes again after a change of the scenes or of the judge:

python -m tests.interleavings.sample
"""

from __future__ import annotations

from contextlib import closing
from random import Random

from tests.interleavings.judge import DEADLOCK
from tests.interleavings.planted import ACCEPTED, REFUSED
from tests.interleavings.playing import Outcome
from tests.interleavings.reference import Recording
from tests.interleavings.scenes import NODES, Scene, random_scene, scenes_of_two
from tests.interleavings.search import Report, play_all
from tests.paths import ROOT

FOLDER = ROOT / "tests" / "golden" / "interleavings"
OUTCOMES = FOLDER / "postgresql.jsonl"
DRAWN = 70
"""The number of scenes of two sessions, and that of random ones."""


def found_scenes() -> list[Scene]:
    """A scene for each kind of fault that the search has found."""
    lines = (FOLDER / "found.txt").read_text().splitlines()
    return [Scene.parse(line) for line in lines if line and not line.startswith("#")]


def drawn_scenes() -> list[Scene]:
    return [*Random(0).sample(list(scenes_of_two(0)), DRAWN), *map(random_scene, range(DRAWN))]


def _has_race(outcome: Outcome) -> bool:
    return DEADLOCK in outcome.answers or sum(map(outcome.waited, range(len(outcome.answers)))) > 1


def record() -> None:
    """A scene with a race is played at all nodes, because another winner needs other witnesses."""
    OUTCOMES.unlink(missing_ok=True)
    with closing(Recording(OUTCOMES)) as reference:
        for planted in (ACCEPTED | REFUSED).values():
            planted.verdict(reference)
        played = [*play_all(found_scenes()), *play_all(drawn_scenes())]
        races = [scene for scene, outcome in played if isinstance(outcome, Outcome) and _has_race(outcome)]
        played += play_all(scene._replace(nodes=nodes) for scene in races for nodes in sorted(set(NODES)))
        report = Report(reference)
        for one in played:
            report.add(*one)
    OUTCOMES.write_text("".join(sorted(OUTCOMES.read_text().splitlines(keepends=True))))
    print(report.text())


if __name__ == "__main__":
    record()
