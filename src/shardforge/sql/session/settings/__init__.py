"""A session's run-time parameters and roles.

    values               `Settings`: one session's values, which SET changes and SHOW reads
    parameters           declares the parameters
    ignored_parameters   declares the PostgreSQL parameters that are accepted but have no effect
    server_parameters    declares the server-wide parameters, which are read-only
    audit_policy         declares the pgaudit parameters
    parameter_types      validates parameter values
    defaults             derives the defaults from the node's configuration
    roles                SET ROLE and SET SESSION AUTHORIZATION
    search_path          parses search_path
    names                a session's name resolution scope, derived from its search path and its role

Invariant: a change is undone when its transaction or savepoint is rolled back, and SET LOCAL ends with its transaction.
"""

CALLS_MAY_YIELD = True  # callees may be preempted: this module serves only one client
