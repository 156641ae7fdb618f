"""This package connects a node to the operating system and the interpreter.

`clock` and `blocking` implement the ports of `shardforge.ports` with real clocks and threads; the simulator has its
own implementations. `logs`, `metrics` and `tracing` export telemetry. `logs`, `audit_file` and `standard_streams` write
through a `log_writer` into `log_sinks`. `alarm`, `collector`, `files` and `recursion` set up the process: preemption,
garbage collection, and the limits of open files and of the stack. `cycles` and `frozen` free the garbage that no
collection looks at any more. `long_turns` reports what has held the event loop.

Invariant: only `node` and `cli` import this package. The layers below them reach the world through the ports, which
lets the simulator run them unchanged.
"""
