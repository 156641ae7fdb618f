"""The test of the mutants that scenes on one shard have to notice."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping
from typing import Any

import pytest

from tests.sim.mutation import mutated
from tests.sim.scenes import Cluster, run_scene

type Scene = Callable[[Cluster], Awaitable[None]]


def noticing(mutants: Mapping[Scene, tuple[Any, ...]]) -> Callable[[Scene], None]:
    """A test that each scene fails in its broken build, which is given as the arguments of `mutated`."""

    @pytest.mark.mutant
    @pytest.mark.interpreted
    @pytest.mark.parametrize("scene", mutants)
    def test(scene: Scene) -> None:
        with mutated(*mutants[scene]), pytest.raises(AssertionError):
            run_scene(scene, shards=1)

    return test
