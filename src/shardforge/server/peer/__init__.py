"""This package connects nodes over TCP: it carries frames and calls.

`network` implements `ports.Network`, which is all that the rest of a node sees. `opening` makes the handshake;
`outgoing` and `incoming` are the two sides of a connection.

Invariants: a node sends on the connection that it has dialled. Frames may be lost, as their queue is bounded. A call
ends with an answer or a DatabaseError.
"""
