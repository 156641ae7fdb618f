"""Prevents long-running work from blocking the event loop that a node's sessions and Raft groups share.

Other code uses `yielding`: a statement runs under `preemptible`, calls `yield_point()` in its loops, and uses
`wait_here` to wait in the middle of an expression. `slices` contains the scheduler itself, which servers, embedded
nodes and the simulator all use. `budget` and `metering` enforce the process's memory limit. `waiting` gives each task
an owner, and `jobs` runs recurring background work. The other modules provide containers that can be traversed, copied
and freed incrementally.

Invariant: work yields only at points where all shared state is consistent. Work under `run_or_decline` never yields: if
it would have to, it is aborted with `DeclinedError`.
"""

# This package runs the work that yields, so the server's preemption timer may interrupt its callees.
CALLS_MAY_YIELD = True
