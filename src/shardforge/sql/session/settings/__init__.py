"""This package holds the run-time parameters of a session, and its roles.

    values               `Settings`: one session's values, which SET changes and SHOW reads
    parameters           declares the parameters
    ignored_parameters   declares those of PostgreSQL that are accepted, but have no effect
    server_parameters    declares those of a whole server, which are only shown
    audit_policy         declares those of pgaudit
    parameter_types      checks their values
    defaults             takes their defaults from the node's configuration
    roles                SET ROLE and SET SESSION AUTHORIZATION
    search_path          reads the text of search_path
    names                the scope in which a session looks up names, which follows from its path and its role

Invariant: a change is undone when its transaction or savepoint is rolled back, and SET LOCAL ends with its transaction.
"""

CALLS_MAY_YIELD = True  # the alarm may stop what it calls: it works for one client
