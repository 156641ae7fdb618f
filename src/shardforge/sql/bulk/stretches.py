"""Finds the key ranges of a colocated table in a shard's checkpoint, so that a worker can skip other tables. PURE.

Colocated tables share a shard key, whose values are called *tenants* here. Keys sort by tenant first and by table
second, so one table's rows are scattered: tenant 1's customers, tenant 1's orders, tenant 2's customers, and so on. The
search seeks from tenant to tenant, and leaves out only long runs of other tables' keys. The reader (`stored`) filters
out the rest.
"""

from __future__ import annotations

from collections.abc import Iterator
from itertools import islice
from typing import Final

from shardforge import limits
from shardforge.encoding.keys import prefix_end
from shardforge.ids import Bounds
from shardforge.sql.catalog.keyspace import IndexSpace
from shardforge.storage.engine import Engine

RUN_MIN: Final = limits.declare(__name__, "RUN_MIN", 256, small=2)
"""Reading fewer consecutive pairs of other tables than this is faster than skipping them."""
PROBES_MAX: Final = limits.declare(__name__, "PROBES_MAX", 16, small=2)
"""After this many seeks that skipped nothing, tenants are assumed to be small, and the next ones are not probed."""
_SUFFIX: Final = 8


def stretches_of(engine: Engine, space: IndexSpace, low: bytes, high: bytes) -> Iterator[Bounds]:
    """Yield ascending engine key spans that cover an index's entries between `low` and `high`, and little else."""
    next_bound, infix = space.onward(), space.infix()
    begin = at = low
    probes = 0
    while next_bound is not None and at < high and (pair := next(engine.scan_stubs(at, high), None)) is not None:
        mark, key = pair[0][:1], pair[0][1:-_SUFFIX]
        bound, probes = next_bound(key, False), probes + 1
        if bound is None:
            at = prefix_end(mark + key[: key.index(infix) + len(infix)])
        else:
            skip_to = min(max(mark + bound, prefix_end(mark + key)), high)
            if next(islice(engine.scan_stubs(at, skip_to), RUN_MIN, None), None) is not None:
                if begin < at:
                    yield begin, at
                begin, probes = skip_to, 0
            at = skip_to
        if probes >= PROBES_MAX:
            at, probes = max(at, prefix_end(mark + key[:2])), 0  # stop probing tenants with this first hash byte
    if begin < high:
        yield begin, high
