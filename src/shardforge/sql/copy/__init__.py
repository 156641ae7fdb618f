"""This package runs COPY in both directions, in the formats text, CSV, binary, Arrow and Parquet.

`statement.run` is the entry point. It returns an `Outcome` with a stream, which the connection feeds or reads, or it
copies a file of the node itself.

    statement    checks a COPY, and makes its stream
    options      checks the options
    format       the options as a value, and the writing of lines of text and CSV
    lines        cuts an incoming stream into lines
    fields       splits a line into fields
    long         searches lines of many megabytes in portions
    binary       reads and writes the binary format
    columns      reads and writes Arrow and Parquet
    files        reads and writes files of the node
    from_stdin   inserts the incoming rows one by one
    skipping     leaves out bad rows, for ON_ERROR ignore
    bulk         has a worker process read a large input
    encoded      writes the rows that the worker has encoded in the session's transaction
    defaults     the defaults and the values of sequences that the worker needs
    changefeed   sends a table's changes as they are committed
    feed_guard   ends a change feed with its user's rights, and keeps it to one table

Invariant: input that a worker is not sure of is read row by row, so both ways report the same errors.
"""

CALLS_MAY_YIELD = True  # the alarm may stop what it calls: it works for one client
