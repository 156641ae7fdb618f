"""Implements COPY in both directions, in the text, CSV, binary, Arrow and Parquet formats.

`statement.run` is the entry point. It either returns an `Outcome` with a stream that the connection feeds or reads, or
copies to or from a file on the node itself.

    statement    validates a COPY, and creates its stream
    options      validates the options
    format       `CopyFormat`, and the writing of text and CSV lines
    lines        splits an incoming stream into lines
    fields       splits a line into fields
    long         scans multi-megabyte lines in portions
    binary       reads and writes the binary format
    columns      reads and writes Arrow and Parquet
    files        reads and writes files on the node
    from_stdin   parses and inserts the incoming rows in the session, row by row
    skipping     skips invalid rows, for ON_ERROR ignore
    bulk         offloads the parsing of large inputs to a worker process
    encoded      writes the rows that a worker has encoded, in the session's transaction
    defaults     supplies the column defaults and sequence values that a worker needs
    changefeed   streams a table's changes as they are committed
    feed_guard   ends a change feed if its user loses access, or its name refers to another table

Invariant: any input that a worker cannot handle with certainty falls back to the row-by-row path, so both paths report
the same errors.
"""

CALLS_MAY_YIELD = True  # callees may be preempted: this module serves only one client
