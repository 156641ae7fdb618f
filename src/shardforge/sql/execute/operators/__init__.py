"""This package has the operators, which are the nodes of a plan that can run.

`basic.py` defines them and has the simple ones. Each other module has one family.
"""
