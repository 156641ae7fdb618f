"""The functions of extension vector. They compute with numpy, which is loaded with the first plan that calls one."""

from __future__ import annotations

from collections.abc import Callable
from importlib import import_module
from typing import Any, Final

from shardforge.sql.functions.registry import implements

_FUNCTIONS: Final = (
    "l2_distance inner_product cosine_distance l1_distance vector_dims vector_norm vector_add vector_sub vector_mul"
    " vector_lt vector_le vector_eq vector_ne vector_ge vector_gt vector_cmp vector_l2_squared_distance"
    " vector_negative_inner_product vector_spherical_distance vector array_to_vector vector_to_float4"
).split()


def vector_function(name: str) -> Callable[..., Any]:
    """A function of `vector_math`."""
    found: Callable[..., Any] = getattr(import_module("shardforge.sql.types.contrib.vector_math"), name)
    return found


def _factory(name: str) -> Callable[[tuple[int, ...], int], Callable[..., Any]]:
    return lambda arg_types, result_type: vector_function(name)


for _name in _FUNCTIONS:
    implements(_name, typed=True)(_factory(_name))
