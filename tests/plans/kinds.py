"""The kinds of plans that the random queries must reach, and how EXPLAIN ANALYZE shows each."""

from __future__ import annotations

import re

_RAN = r"[^\n]*\n[^\n]*actual"
"""Behind a label: the plan below it has run."""
_NODES = (
    "Seq Scan",
    "Index Scan using",
    "Index Scan Backward",
    "Index Only Scan",
    "Index Get",
    "Index Union",
    "Values Scan",
    "Function Scan",
    "CTE Scan",
    "Recursive step",
    "ProjectSet",
    "SubPlan",
    "InitPlan",
    "Materialize",
    "Limit",
    "Hash Join",
    "Hash Left Join",
    "Hash Full Join",
    "Hash Semi Join",
    "Hash Anti Join",
    "Index Join",
    "Index Left Join",
    "Index Semi Join",
    "Index Anti Join",
    "Nested Loop  ",
    "Nested Loop Left Join",
    "Nested Loop Semi Join",
    "Nested Loop Anti Join",
    "HashAggregate",
    "GroupAggregate",
    "WindowAgg",
    "Top-N Sort",
    "Incremental Sort",
    "Unique",
    "Append",
    "Merge Append",
    "SetOp",
    "Update on",
    "Delete on",
)
KINDS = {name.strip(): re.escape(name) for name in _NODES} | {
    "buckets merged in order": "merged in order",
    "inverted index": r"Index Cond: .*(@>|&&|\?)",
    "spans of row keys": "Row Key Cond: ",
    "nearest points": "Order By: ",
    "Branch": "Unless ",
    "Race": "Rival index|If that finds many rows",
    "Choice": "Rival plan after",
    "Lead": "has up to",
    "Hashed": "Hash join after",
    "Branch to the other plan": f"Unless {_RAN}",
    "Race won by a rival": f"Rival index{_RAN}",
    "Choice of the second plan": f"Rival plan after{_RAN}",
    "Hashed after look-ups": f"Hash join after{_RAN}",
}


def kinds_in(plan: str) -> list[str]:
    return [kind for kind, pattern in KINDS.items() if re.search(pattern, plan)]
