"""This package implements the `Engine` port on RocksDB, with one instance for each shard.

Start reading at `engine`. `options` sets an instance up, `memory` is the memory that all instances of a node share, and
`errors` translates rocksdict's exceptions. `waits`, `sparse` and `large_values` deal with calls that could hold the
interpreter for long. `checkpoints` lets another process read an engine's state.

Invariant: only the Raft log (`storage.wal`) makes writes durable. RocksDB writes a log of its own only for mirrors.
"""
