"""Sessions that collide on a real node end as in PostgreSQL, or as the manual says."""

from __future__ import annotations

from contextlib import closing
from pathlib import Path

import pytest

from bench.servers import start_shardforge
from tests.interleavings.reference import Recording
from tests.interleavings.sample import drawn_scenes, found_scenes
from tests.interleavings.search import Report, play_all


@pytest.mark.slow
@pytest.mark.needs("initdb")
def test_the_judge_accepts_the_outcomes_of_a_real_node(tmp_path: Path) -> None:
    scenes, node = found_scenes() + drawn_scenes(), start_shardforge()
    try:
        played = list(play_all(scenes, [node.dsn]))
    finally:
        node.stop()
    with closing(Recording(tmp_path / "outcomes.jsonl")) as reference:
        report = Report(reference)
        for one in played:
            report.add(*one)
    assert report.accepted.total() == len(scenes), report.text()
