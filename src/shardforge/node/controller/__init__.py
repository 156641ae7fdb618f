"""Implements the controller, which places, splits, merges and replaces replicas on the meta shard's leader.

`supervisor` keeps it running. In each round, `loop` polls every node for a report, `overview` combines the reports for
each shard in `shard_map`, and the functions of `cluster/` choose the next steps. `replicas`, `shard_moves`, `splits`,
`merges` and `replacement` execute them. `consistency_check` compares the `digests` of a shard's replicas.

Invariant: every round starts from the nodes' current reports, so the next round resumes any interrupted work, on this
node or on the next controller.
"""
