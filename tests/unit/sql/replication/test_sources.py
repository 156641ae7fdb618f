"""A subscription to a cluster bears DDL amid its first copy, deferrable keys, and tables without columns."""

from __future__ import annotations

import pytest

from tests.unit.sql.replication.mirrors import mirror
from tests.unit.sql.replication.sources import SCENES


@pytest.mark.parametrize("scene", SCENES)
async def test_a_cluster_is_the_source(scene):
    async with mirror() as both:
        await scene(both)
