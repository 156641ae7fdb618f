"""This package says how values become keys and stored texts. Every layer may use it.

`keys.py` is the only map of the key space. A change of any encoding here is a change of the data format.
"""
