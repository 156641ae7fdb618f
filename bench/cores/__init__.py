"""A cluster with a core for each process, on a machine that has fewer: real nodes, in one thread, in virtual time.

Each node has an event loop with a clock of its own (`loop`). The loop whose clock is earliest runs one iteration, and
its clock moves on by the processor time that this took. Sockets and syncs are not made but priced (`prices`), so a node
batches as it would on its own core. Logs and RocksDB are real, rows are cached, and clients cost nothing.
"""
