"""The functions of xml.

`values` writes values as XML, `mapping` whole tables, and `schemas` their XML Schema.
`queries` has the functions of XPath 1.0: `document` reads a text with expat, `path_syntax` parses an expression,
`path` evaluates it over `path_values`, and `writing` turns nodes into text again.

XPath is evaluated here, and not by libxml2, because an expression can take exponential time. A call of that library
could neither let other statements run nor be cancelled. `elementpath` is Python, but has no yield points either. Its
release 5.1.4 also differed from PostgreSQL in 5 of 80 recorded paths: `@n = 2` missed n="2", and `@price > 8` raised an
error for a price that is no number.
"""
