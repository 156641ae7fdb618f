"""The cluster's controller places, splits, merges and replaces replicas. It runs where the meta shard is led.

`supervisor` keeps it running. In each round, `loop` asks every node for a report, `overview` combines the reports by
the shards of `shard_map`, and the functions of `cluster/` choose the next steps. `replicas`, `shard_moves`, `splits`,
`merges` and `replacement` carry them out. `consistency_check` compares the `digests` of a shard's replicas.

Invariant: every round begins from what the nodes report now, so the next round takes up one that was cut short, on this
node or on the next controller.
"""
