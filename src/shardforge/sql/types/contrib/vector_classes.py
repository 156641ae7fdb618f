"""The operator classes of vector indexes, by name alone: a node that has no vectors never loads numpy."""

from __future__ import annotations

from typing import Final

DISTANCES: Final = {
    "vector_l2_ops": "l2_distance",
    "vector_ip_ops": "vector_negative_inner_product",
    "vector_cosine_ops": "cosine_distance",
    "vector_l1_ops": "l1_distance",
}
"""The function by which each class sorts."""


def distance_of_class(operator_class: str) -> str:
    """The function of an index column; "" is the default class."""
    return DISTANCES.get(operator_class, "l2_distance")
