"""The legacy format in which release 0.6.0 stores expressions (docs/internals/definitions.md#earlier-releases).

`writer` produces it until the cluster version reaches 0.7, so the next release deletes that module. `conversion` stays.
"""
