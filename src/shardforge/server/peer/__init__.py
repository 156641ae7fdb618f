"""Connects nodes over TCP, and carries one-way frames and request/response calls between them.

`network` implements `ports.Network`, which is the only interface that the rest of a node uses. `opening` performs the
handshake. `outgoing` and `incoming` are the two sides of a connection.

Invariants: a node sends on the connection that it dialled. Frames may be lost, because their queue is bounded. Every
call ends with a response or a DatabaseError.
"""
