"""This package implements the `shardforge` command.

`main` defines the command line, and most other modules implement one command each. `serve` runs a node in this process,
and `machine` is the parent of several. The commands about a cluster call a node through `asking`.

Invariant: an expected error ends a command with one clear line, a hint and exit code 2 (`output`).
"""
