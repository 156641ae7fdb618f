"""The spelling of expressions that release 0.6.0 stores (docs/internals/definitions.md#earlier-releases).

`writer` makes it until the cluster's version is 0.7, so the next release deletes that module. `conversion` stays.
"""
