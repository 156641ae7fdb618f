"""Implements the `Engine` interface on RocksDB, with one instance per shard.

Start reading at `engine`. `options` configures an instance, `memory` manages the memory that all instances of a node
share, and `errors` translates rocksdict's exceptions. `waits`, `sparse` and `large_values` handle calls that could
otherwise hold the GIL for a long time. `checkpoints` lets another process read an engine's state.

Invariant: only the Raft log (`storage.wal`) makes writes durable. RocksDB writes its own WAL only for mirrors, the
secondary instances that other processes open.
"""
