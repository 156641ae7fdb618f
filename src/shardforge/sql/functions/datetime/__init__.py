"""Functions and operators of dates, times and intervals.

They operate on the values of `types.datetime`, and get the time zone and the current time from the `EvalContext`.
`template` parses the templates that to_char (`format`) and to_timestamp (`parse`) share.
"""
