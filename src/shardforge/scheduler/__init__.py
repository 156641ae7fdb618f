"""The scheduler keeps long work from holding the event loop that all sessions and Raft groups of a node share.

Code uses `yielding`: a statement runs `preemptible`, calls `yield_point()` in its loops, and waits amid an expression
by `wait_here`. `slices` has the scheduler itself, which servers, embedded nodes and the simulator all use. `budget`
and `metering` keep a process within its memory. `waiting` gives each task an owner, and `jobs` repeats background work.
The other modules are containers that no single call walks, copies or frees for long.

Invariant: work yields only where it shares nothing half changed.
Work under `run_or_decline` never yields: it is declined.
"""

CALLS_MAY_YIELD = True  # the alarm may stop what it calls: it runs the work that yields
