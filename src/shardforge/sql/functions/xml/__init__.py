"""Functions of the xml type.

`values` writes values as XML, `mapping` writes whole tables, and `schemas` writes their XML Schema. `queries` has the
XPath 1.0 functions: `document` parses text with expat, `path_syntax` parses an expression, `path` evaluates it over
`path_values`, and `writing` serializes nodes.

XPath is implemented here instead of using libxml2, because an expression can take exponential time, and a call into
that library could neither yield to other statements nor be cancelled. `elementpath` is pure Python, but has no yield
points either. Its release 5.1.4 also differed from PostgreSQL in 5 of 80 recorded paths: `@n = 2` did not match n="2",
and `@price > 8` raised an error for a non-numeric price.
"""
