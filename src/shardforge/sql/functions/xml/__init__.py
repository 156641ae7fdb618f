"""The functions of xml.

`values` writes values as XML, `mapping` whole tables, and `schemas` their XML Schema.
`queries` has the functions of XPath 1.0: `document` reads a text with expat, `path_syntax` parses an expression,
`path` evaluates it over `path_values`, and `writing` turns nodes into text again.

XPath is evaluated here, and not by libxml2, because an expression can take exponential time. A call of that library
could neither let other statements run nor be cancelled.
"""
