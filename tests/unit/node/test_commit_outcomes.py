"""A client's node believes "it has not happened" of a node that has watched the log since the commit was sent."""

import pytest

from shardforge.node.commit_outcomes import Answer, CommitOutcomes

MS = 1_000_000


class World:
    """A clock, and a next leader that began to watch at `watching_ms` and whose answers take `travel_ms`."""

    def __init__(self, watching_ms, travel_ms):
        self.now, self._watching, self._travel = 500 * MS, watching_ms * MS, travel_ms * MS

    def monotonic_ns(self):
        return self.now

    async def sleep(self, seconds):
        self.now += int(seconds * 1e9)

    def answer(self, *_):
        """It serves nobody."""

    async def to_serving(self, *_):
        self.now += self._travel
        return Answer(applied=False, complete_ns=self.now - self._watching)


@pytest.mark.parametrize(
    ("watching_ms", "travel_ms", "outcome"), [(-100, 1, False), (-200, 900, False), (1, 1, None), (100, 900, None)]
)
async def test_absence_counts_only_if_the_leader_has_watched_since_before_the_commit(watching_ms, travel_ms, outcome):
    world = World(watching_ms, travel_ms)
    assert await CommitOutcomes(None, world, world, None).outcome(7, 1, begun_ns=0) is outcome
