"""Encodes values as keys and as stored text. Every layer may use this package.

`keys.py` is the only definition of the key space. Changing any encoding here changes the data format.
"""
