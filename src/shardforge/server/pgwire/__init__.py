"""This package speaks PostgreSQL's frontend/backend protocol, versions 3.0 to 3.2 (chapter 55 of its manual).

The server makes a `Connection` for each client. `startup` logs the client in, and a `Conversation` then answers its
messages with a session. `frontend` decodes messages and `backend` encodes them. Where another node holds the session,
this node is its gateway, and `remote` takes the conversation's place.

Invariants: messages are answered in the order in which they came. Reading pauses when too many wait.
"""
