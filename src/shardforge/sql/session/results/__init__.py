"""The values that running a statement returns to the caller.

outcome   `Outcome`: the rows, command tag or COPY stream of a statement
parked    `Parked`: a statement that has no outcome yet, because it is waiting for one call
cursors   results whose rows the client fetches incrementally
"""

CALLS_MAY_YIELD = True  # callees may be preempted: this module serves only one client
