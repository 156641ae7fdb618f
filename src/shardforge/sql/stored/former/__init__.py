"""The legacy format in which release 0.6.0 stores expressions (docs/internals/definitions.md#earlier-releases).

`writer` produces that format until the cluster version reaches 0.7, so the next release can delete it. `conversion`
turns it into the current format, and remains necessary.
"""
