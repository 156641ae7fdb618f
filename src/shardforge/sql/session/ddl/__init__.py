"""This package holds the session's side of DDL. The statements themselves are in `sql.ddl`.

context      `SessionDdl`: what a DDL statement may ask of its session
restricted   runs a table's expressions with the rights of its owner, and limits what they may do
leftovers    removes a node's entries about relations that are gone
"""

CALLS_MAY_YIELD = True  # the alarm may stop what it calls: it works for one client
