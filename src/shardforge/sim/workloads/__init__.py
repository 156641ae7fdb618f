"""This package holds the simulator's workloads: the operations of clients, and the checks of their results.

A workload implements `basic.Workload` and is listed in `basic.ALL_WORKLOADS` under the name that `--workload` takes.
A run calls `prepare` to create the tables, `step` for each operation of a client, and `judge` after all faults.

Invariants:
- `prepare` may be repeated after a failure.
- Workloads share one database. `basic.clash` knows those that cannot.
- A check must hold under every fault, so it allows both outcomes of a commit whose answer the client never got.
"""
