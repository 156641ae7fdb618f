"""This package connects a node to the operating system and the interpreter.

`clock` and `blocking` implement the I/O interfaces (*ports*) of `shardforge.ports` with real clocks and threads; the
simulator has its own implementations. `logs`, `metrics` and `tracing` export telemetry. `logs`, `audit_file` and
`standard_streams` write through a `log_writer` into `log_sinks`. `alarm`, `collector`, `files` and `recursion` set up
the process: preemption, garbage collection, and the limits on open files and stack size. `cycles` and `frozen` free the
garbage among frozen objects (`gc.freeze`), which regular collections skip. `long_turns` reports what has blocked the
event loop. `abc_caches` works around a race in the interpreter.

Invariant: only `node` and `cli` import this package. The layers below them do all I/O through the ports, which lets the
simulator run them unchanged.
"""
