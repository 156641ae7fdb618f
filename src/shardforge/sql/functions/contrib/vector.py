"""Registers the functions of extension vector, which `types.contrib.vector_math` implements with numpy.

That module is imported only when a plan first needs one of the functions.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from importlib import import_module
from typing import Any, Final

from shardforge.sql.functions.registry import implements
from shardforge.sql.types import oids

_BARE: Final = "l2_distance inner_product cosine_distance l1_distance l2_normalize binary_quantize subvector"
_PREFIXED: Final = (
    "add sub mul concat lt le eq ne ge gt cmp l2_squared_distance negative_inner_product spherical_distance to_float4"
)
_SOURCES: Final = {
    **{name: (name, f"halfvec_{name}") for name in _BARE.split()},
    **{name: (f"vector_{name}", f"halfvec_{name}") for name in _PREFIXED.split()},
    "send": ("vector_send", "halfvec_send"),
    "dims": ("vector_dims", "halfvec_vector_dims"),
    "norm": ("vector_norm", "halfvec_l2_norm"),
    "sized": ("vector", "halfvec"),
    "from_array": ("array_to_vector", "array_to_halfvec"),
    "to_other_precision": ("vector_to_halfvec", "halfvec_to_vector"),
}
"""The functions of `vector_math`, each with its `prosrc` for vector and for halfvec."""


def vector_function(name: str, type_oid: int) -> Callable[..., Any]:
    """A function of `vector_math`, for the vectors of one type."""
    module = import_module("shardforge.sql.types.contrib.vector_math")
    return partial(getattr(module, name), module.TYPES[type_oid])


def _register(source: str, name: str, type_oid: int) -> None:
    implements(source, typed=True)(lambda arg_types, result_type: vector_function(name, type_oid))


for _name, (_single, _half) in _SOURCES.items():
    _register(_single, _name, oids.VECTOR)
    _register(_half, _name, oids.HALFVEC)
for _name in ("hamming_distance", "jaccard_distance"):
    _register(_name, _name, oids.BIT)
