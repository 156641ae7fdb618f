"""Functions and operators of arrays.

An `Array` is immutable and stores its elements in row-major order, so an assignment builds a new array. Functions that
compare elements (`compare`) look up the element type's sort key when the plan is compiled.
"""
