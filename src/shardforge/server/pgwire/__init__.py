"""Implements PostgreSQL's frontend/backend protocol, versions 3.0 to 3.2 (chapter 55 of its manual).

The server creates a `Connection` for each client. `startup` logs the client in, and a `Conversation` then handles its
messages in a session. `frontend` decodes messages and `backend` encodes them.

Invariants: messages are answered in the order in which they arrived. Reading pauses when too many are queued.
"""

CALLS_MAY_YIELD = True  # callees may be preempted: this module serves only one client
