"""The stored expressions of tables, domains, routines, statistics objects and publications. PURE.

`form` packs a text with its bindings into the string that a descriptor holds. `uses` derives its dependencies.
`places` finds the expressions of a descriptor. `former` reads the spelling of releases up to 0.6.0.
"""
