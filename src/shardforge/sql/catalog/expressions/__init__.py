"""The stored expressions of tables, domains, routines, statistics objects and publications. PURE.

`form` packs an expression's text and bindings into the string that a descriptor stores. `uses` derives its
dependencies. `contexts` finds the expressions in a descriptor. `former` reads the legacy format of releases up to
0.6.0.
"""
