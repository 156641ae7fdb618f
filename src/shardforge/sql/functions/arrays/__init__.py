"""Functions and operators of arrays.

An `Array` is immutable and keeps its elements in row-major order, so an assignment builds a new array. Functions that
compare elements (`compare`) get the element type's sort key when the plan is compiled.
"""
