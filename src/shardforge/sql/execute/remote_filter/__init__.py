"""Pushes a scan's condition down to a remote shard, so that only matching rows are sent.

On the node that runs the query (the *reader*), `making.py` encodes the condition and the values of one execution as
bytes, in the format of `terms.py`. On the node that holds the rows, `reading.py` compiles those bytes into a predicate
over (key, stored row).

A remote filter only reduces traffic. The reader overlays its transaction's writes on the rows that it receives, and
reevaluates the whole condition, so sending a row is always safe. In particular, a row is sent if the condition raises
an error on it. If the reader's transaction sees that row, it then raises the usual error for the client.

A row can be omitted if the condition is false or NULL. The remote node decides this with the same functions as the
reader (`execute.expressions`), on the same stored bytes, decoded with the table's layouts, which are sent with the
filter. All other inputs of the condition are sent as values: parameters, columns of enclosing queries, now() and other
stable functions. `pushable.py` lists the functions that can be applied to a row's columns remotely. They are immutable,
depend only on their arguments, and are fast.

Only a prefix of a conjunction is pushed down. In `a AND b AND c`, if `b` cannot be pushed down, then neither is `c`.
Otherwise `c` could drop a row on which `b` would have raised an error or had a side effect.
"""
