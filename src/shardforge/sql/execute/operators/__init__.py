"""Implements the operators, which are the executable form of plan nodes.

`basic.py` defines the base class and the simple operators. Each other module implements one family.
"""
