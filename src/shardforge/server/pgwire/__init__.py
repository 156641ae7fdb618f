"""This package speaks PostgreSQL's frontend/backend protocol, versions 3.0 to 3.2 (chapter 55 of its manual).

The server makes a `Connection` for each client. `startup` logs the client in, and a `Conversation` then answers its
messages with a session. `frontend` decodes messages and `backend` encodes them.

Invariants: messages are answered in the order in which they came. Reading pauses when too many wait.
"""

CALLS_MAY_YIELD = True  # the alarm may stop what it calls: it works for one client
