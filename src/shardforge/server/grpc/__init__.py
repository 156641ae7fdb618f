"""This package serves the public gRPC API.

The listener hands connections to `gateway`, which loads gRPC when the first one comes. `service` answers the calls.

Invariant: each call that runs statements logs in, and finds nothing of an earlier call in its session.
"""

CALLS_MAY_YIELD = True  # the alarm may stop what it calls: it works for one client
