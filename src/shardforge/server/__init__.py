"""Accepts and serves the connections of clients and of other nodes.

`Server` (`server.py`) listens on the node's single address. `listener.py` detects each connection's protocol from its
first byte: PostgreSQL (`pgwire`), gRPC (`grpc`) or node-to-node (`peer`). `Sessions` (`sessions.py`) is the layer below
the client protocols. It chooses the database instance that a session runs on, and terminates sessions when this node
stops serving.

Invariants: both client protocols use the same rules to decide who must authenticate (`authentication.py`). Memory is
reserved before it is used: before a login from the budget in `lobby.py`, and afterwards through `reservation.py`.
"""
