"""This package contains the simulator's workloads: the operations of clients, and the checks of their results.

A workload implements `basic.Workload` and is listed in `basic.ALL_WORKLOADS` under the name that `--workload` accepts.
A run calls `prepare` to create the tables, `step` for each client operation, and `judge` for the final checks after all
faults are healed.

Invariants:
- `prepare` can be retried after a failure.
- Workloads share one database. `basic.clash` identifies those that cannot run together.
- A check must hold under every fault, so it allows both outcomes of a commit whose response the client never received.
"""
