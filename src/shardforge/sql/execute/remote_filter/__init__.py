"""Pushes a scan's condition down to a remote shard, so that only matching rows are sent.

On the reading node, `making.py` encodes the condition and the values of one execution as bytes, in the format of
`terms.py`. On a node with a replica, `reading.py` compiles those bytes into a predicate over (key, stored row).

A remote filter only reduces traffic, and never has the final word: the reader overlays its own writes on the rows that
it receives, and reevaluates the whole condition. Sending a row is therefore always safe. A row is sent if the condition
raises an error on it. The reader then evaluates that row itself, if its transaction sees the row at all, and the client
gets the usual error.

A row can be omitted if the condition is false or NULL. The remote node decides this with the same functions as the
reader (`execute.expressions`), on the same stored bytes, decoded with the table's layouts, which are sent with the
filter. All other inputs of the condition are sent as values: parameters, columns of enclosing queries, now() and other
stable functions. `pushable.py` lists the functions that can be applied to a row's columns remotely. They are immutable,
depend only on their arguments, and are fast.

Only a prefix of a conjunction is pushed down, up to the first predicate that cannot be. So no row is omitted by a
predicate that would be evaluated only after another one, which might fail or be volatile.
"""
