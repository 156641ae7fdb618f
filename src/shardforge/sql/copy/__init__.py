"""This package runs COPY in both directions, in the formats text, CSV, binary, Arrow and Parquet.

`statement.run` is the entry point. It returns an `Outcome` with a stream, which the connection feeds or reads, or it
copies a file of the node itself. `from_stdin` inserts row by row; `bulk` has a worker process read large inputs.

Invariant: input that a worker is not sure of is read row by row, so both ways report the same errors.
"""
