"""This package holds what running a statement returns to the caller.

outcome   `Outcome`: the rows, the command tag or the COPY stream of a statement
parked    `Parked`: a statement that has no outcome yet, because it waits for one call
cursors   an outcome whose rows the client fetches a few at a time
"""

CALLS_MAY_YIELD = True  # the alarm may stop what it calls: it works for one client
