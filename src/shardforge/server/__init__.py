"""This package accepts the connections of clients and of other nodes.

`Server` (`server.py`) listens on the node's one address. `listener.py` finds the protocol of each connection by its
first byte: PostgreSQL (`pgwire`), gRPC (`grpc`) or another node (`peer`).

`Sessions` (`sessions.py`) stands below the protocols. It knows on which instance of the database a session runs, and
ends sessions when this node ceases to serve.

Invariants: both client protocols share one rule for who has to prove a password (`authentication.py`). Memory is
reserved before it is used: in `lobby.py` before a login, and in `reservation.py` afterwards.
"""
