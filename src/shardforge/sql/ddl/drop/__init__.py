"""Implements DROP.

`statements` resolves the names in a DROP statement. `removal` drops objects together with their dependents, which
`objects.cascade` finds. `if_exists` handles DROP of objects that cannot exist, such as foreign tables.

Invariant: a dependent object is dropped together with the object that it depends on, or the statement fails.
"""
