"""Functions and operators of dates, times and intervals.

They work on the values of `types.datetime`, and take the time zone and the current time from the `EvalContext`.
`template` parses the templates that to_char (`format`) and to_timestamp (`parse`) share.
"""
