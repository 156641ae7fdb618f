"""Serves the public gRPC API.

The listener hands connections to `gateway`, which loads gRPC when the first one arrives. `service` handles the calls.

Invariant: every call that runs statements logs in, and sees no session state from an earlier call.
"""

CALLS_MAY_YIELD = True  # callees may be preempted: this module serves only one client
