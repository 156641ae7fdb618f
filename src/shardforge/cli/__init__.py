"""Implements the `shardforge` command.

`main` defines the command line, and most other modules implement one command each. `serve` runs a node in this process,
`machine` supervises several node processes, and `stand_in` runs one more in a large cluster. Commands that operate on a
running cluster call a node through `remote`.

Invariant: an expected error ends a command with a one-line message, a hint and exit code 2 (see `output`).
"""
