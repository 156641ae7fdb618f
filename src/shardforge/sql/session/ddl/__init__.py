"""The session's side of DDL. The statements themselves are implemented in `sql.ddl`.

context      `SessionDdl`, the interface through which a DDL statement uses its session
restricted   runs a table's expressions with its owner's privileges, and limits what they may do
leftovers    removes a node's in-memory entries for relations that no longer exist
scripts      runs extension scripts
events       fires event triggers
"""

CALLS_MAY_YIELD = True  # callees may be preempted, anywhere in this package
