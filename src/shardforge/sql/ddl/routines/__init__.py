"""This package creates, alters and drops functions, procedures, aggregates, operators and triggers.

`ddl.dispatch` calls the module that is named for the kind of object. These modules check and store definitions;
`sql.routines` runs them. A body in the standard's form (RETURN, BEGIN ATOMIC) is bound when it is defined (`bodies`),
and `uses` finds the objects on which it depends.
"""
