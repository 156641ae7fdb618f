"""The types date, time, timetz, timestamp, timestamptz and interval, and time zones.

Input is split into fields (`tokens`), interpreted by PostgreSQL's rules (`decode`), and converted by `calendar` and
`timezone`. A timestamp is an integer: microseconds since 2000-01-01. `codecs` and `interval` declare the types to the
registry. Their functions are in `functions.datetime`.
"""
