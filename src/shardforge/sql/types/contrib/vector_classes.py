"""The names of the vector operator classes. They are separate so that only nodes with vectors load numpy."""

from __future__ import annotations

from typing import Final

DISTANCES: Final = {
    "vector_l2_ops": "l2_distance",
    "vector_ip_ops": "vector_negative_inner_product",
    "vector_cosine_ops": "cosine_distance",
    "vector_l1_ops": "l1_distance",
    "halfvec_l2_ops": "halfvec_l2_distance",
    "halfvec_ip_ops": "halfvec_negative_inner_product",
    "halfvec_cosine_ops": "halfvec_cosine_distance",
    "halfvec_l1_ops": "halfvec_l1_distance",
    "bit_hamming_ops": "hamming_distance",
    "bit_jaccard_ops": "jaccard_distance",
}
"""The `prosrc` of the function by which each class sorts."""


def distance_of_class(operator_class: str) -> str:
    """Return the distance function of an operator class. "" is the default class."""
    return DISTANCES.get(operator_class, "l2_distance")
