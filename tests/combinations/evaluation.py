"""Run random statements with side effects on ShardForge and on PostgreSQL, and print a script for each that differs.

    python -m tests.combinations.evaluation --count 20000
    python -m tests.combinations.evaluation --first 1234 --count 1

Compared are the rows of a statement or its SQLSTATE, the arguments of every call that it has made, and what it has
written. Where PostgreSQL computes a pure expression that nothing needs and fails, ShardForge may answer.
Every fourth seed is about the time and the settings that a statement sees (`moments.py`).
"""

from __future__ import annotations

import sys
from collections import Counter
from collections.abc import Sequence
from contextlib import closing

from tests.combinations import moments
from tests.combinations.calls import BEGIN, DEFINITION, EFFECTS, PURE_FAILURE, Calls
from tests.combinations.compare import Server, main

MOMENTS_EVERY = 4


def compare(postgres_dsn: str, shardforge_dsn: str, seeds: Sequence[int]) -> Counter[str]:
    """Print the differences of some seeds."""
    counts: Counter[str] = Counter()
    with closing(Server(postgres_dsn)) as postgres, closing(Server(shardforge_dsn)) as shardforge:
        for server in (postgres, shardforge):
            server.create([*DEFINITION, *moments.DEFINITION])
        for seed in seeds:
            is_moment = seed % MOMENTS_EVERY == MOMENTS_EVERY - 1
            steps = moments.Moments(seed).steps() if is_moment else [BEGIN, Calls(seed).statement(), EFFECTS]
            theirs, ours = postgres.answers(steps, "ROLLBACK"), shardforge.answers(steps, "ROLLBACK")
            failure = theirs[-1].status if theirs[-1].status.startswith("ERROR") else None
            counts["combinations"] += 1
            counts[failure or "without error"] += 1
            counts["calls"] += sum(row.startswith("calls") for row in theirs[-1].rows)
            if ours != theirs and failure == f"ERROR {PURE_FAILURE}" and len(ours) == len(steps):
                counts["answered only by ShardForge"] += 1
            elif ours != theirs:
                counts["differences"] += 1
                print(f"-- Seed {seed}, after the DEFINITIONs of calls.py and moments.py in tests/combinations")
                print("\n".join(f"{step};" for step in steps if step not in (BEGIN, EFFECTS)))
                for name, server, found in (("PostgreSQL", postgres, theirs), ("ShardForge", shardforge, ours)):
                    told = (f"{answer.status} {' '.join(answer.rows)}" for answer in found)
                    print(f"-- {name}: {'; '.join(told)} {server.message}", flush=True)
    return counts


if __name__ == "__main__":
    sys.exit(main(compare, __doc__))
