"""Creates, alters and drops functions, procedures, aggregates, operators and triggers.

`ddl.dispatch` calls the module named after the kind of object. These modules validate and store definitions, and
`sql.routines` runs them. A SQL-standard body (RETURN, BEGIN ATOMIC) is bound when it is defined (`bodies`), and its
dependencies are recorded in `Routine.uses`.
"""
