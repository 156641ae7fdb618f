"""Implements EXPLAIN (FORMAT JSON, YAML, XML) by parsing the text format into a tree.

The tree uses PostgreSQL's property names, so that plan visualization tools can read it.

Source: PostgreSQL 15, src/backend/commands/explain.c.
"""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Iterable, Iterator, Sequence
from itertools import groupby
from typing import Any, Final
from xml.sax.saxutils import escape

from shardforge.sql.types import oids

INTERRUPTIBLE = True  # safe to preempt: it uses only its own statement and a catalog snapshot

Properties = dict[str, Any]

UTILITY: Final = "Utility Statement"
NOTHING: Final = "Query rewrites to nothing"
"""The lines that are printed when there is no plan."""

_NODE: Final = re.compile(
    r"(?P<indent> *)(?:->  )?(?P<title>.*?)"
    r"(?:  \(cost=(?P<startup>[\d.]+)\.\.(?P<cost>[\d.]+) rows=(?P<rows>\d+) width=(?P<width>\d+)\))?"
    r"(?: +\(actual (?:time=(?P<time>[\d.]+) )?rows=(?P<actual>\d+)(?: loops=(?P<loops>\d+))?\))?"
    r"(?P<never> +\(never executed\))?"
)
_TITLE: Final = re.compile(
    r"(?P<type>.*?)(?P<backward> Backward)?(?: using (?P<index>\S+))?(?: on (?P<relation>\S+)(?: (?P<alias>\S+))?)?"
)
_JOIN: Final = re.compile(r"(Hash|Nested Loop|Index)( Left| Full| Semi| Anti)?( Join)?")
_CHANGES: Final = frozenset({"Insert", "Update", "Delete"})
_LISTS: Final = frozenset({"Sort Key", "Presorted Key", "Group Key"})


def _parse_title(title: str) -> Properties:
    """Parse the properties from the first line of a plan node."""
    found = _TITLE.fullmatch(title)
    assert found is not None, "every part of a title may be missing"
    kind, relation = found["type"], found["relation"]
    join = _JOIN.fullmatch(kind)
    if kind in _CHANGES:
        properties: Properties = {"Node Type": "ModifyTable", "Operation": kind}
    elif join is not None:
        base = "Nested Loop" if join[1] == "Nested Loop" else f"{join[1]} Join"
        properties = {"Node Type": base, "Join Type": (join[2] or " Inner").strip()}
    else:
        properties = {"Node Type": kind}
    if found["index"] is not None:
        properties |= {"Scan Direction": "Backward" if found["backward"] else "Forward", "Index Name": found["index"]}
    if relation is not None:
        properties |= {"Relation Name": relation, "Alias": found["alias"] or relation}
    return properties


def _value(name: str, text: str) -> Any:
    if name in _LISTS:
        return text.split(", ")
    if name == "Rows Read":
        return int(text)
    milliseconds = re.fullmatch(r"([\d.]+) ms", text)
    return text if milliseconds is None else float(milliseconds[1])


def _tree_of(lines: Sequence[str]) -> Properties:
    """Parse the lines into a tree under the key `Plan`, with the statement-level properties next to that key."""
    root: Properties = {"Plan": {}}
    path: list[tuple[int, Properties]] = []
    """The path from the root to the most recent node, with each node's indentation."""
    label = ""
    for line in lines:
        node = _NODE.fullmatch(line)
        assert node is not None, "every part of a line may be missing"
        depth = len(node["indent"])
        name, colon, text = line.strip().partition(": ")
        if node["rows"] is None and node["actual"] is None and node["never"] is None:
            if not colon:
                label = name
            elif depth == 0:
                root[name] = _value(name, text)
            else:
                path[-1][1][name] = _value(name, text)
            continue
        while path and path[-1][0] >= depth:
            path.pop()
        properties = _parse_title(node["title"])
        if path:
            properties["Parent Relationship"] = label or ("Inner" if path[-1][1].get("Plans") else "Outer")
            path[-1][1].setdefault("Plans", []).append(properties)
        else:
            root["Plan"] = properties
        for key, group, kind in _MEASURES:
            if node[group] is not None:
                properties[key] = kind(node[group])
        if node["never"]:
            properties |= {"Actual Rows": 0, "Actual Loops": 0}
        path.append((depth, properties))
        label = ""
    return {**root, "Plan": _without_filters(root["Plan"])}


_MEASURES: Final[tuple[tuple[str, str, Callable[[str], float]], ...]] = (
    ("Startup Cost", "startup", float),
    ("Total Cost", "cost", float),
    ("Plan Rows", "rows", int),
    ("Plan Width", "width", int),
    ("Actual Total Time", "time", float),
    ("Actual Rows", "actual", int),
    ("Actual Loops", "loops", int),
)


def _without_filters(node: Properties) -> Properties:
    """Merge each Filter node into its child, since PostgreSQL shows a filter as a property of the filtered node."""
    below = [_without_filters(child) for child in node.get("Plans", ())]
    if node["Node Type"] == "Filter" and len(below) == 1:
        return {**below[0], **{name: value for name, value in node.items() if name not in ("Node Type", "Plans")}}
    return {**node, "Plans": below} if below else node


def _ordered(value: Any) -> Any:
    """Put the properties of each node in PostgreSQL's order, in which the child nodes come last."""
    if isinstance(value, dict):
        return {name: _ordered(value[name]) for name in sorted(value, key=lambda name: name == "Plans")}
    return [_ordered(inner) for inner in value] if isinstance(value, list) else value


def _entries(lines: Sequence[str], *, with_lines: bool = False) -> list[Properties | str]:
    """Return one entry per statement. Rules can produce zero or more, whose plans are separated by empty lines."""
    entries: list[Properties | str] = []
    last: Properties = {}
    for plan_lines in [list(group) for has_text, group in groupby(lines, bool) if has_text]:
        if plan_lines[0] in (UTILITY, NOTHING):
            entries += [UTILITY] if plan_lines[0] == UTILITY else []
            last |= {name: _value(name, text) for name, _, text in (line.partition(": ") for line in plan_lines[1:])}
            continue
        last = _ordered(_tree_of(plan_lines))
        if with_lines:
            last["Plan"]["Lines"] = plan_lines
        entries.append(last)
    return entries


def _yaml(value: Any, indent: str) -> Iterator[str]:
    """Yield the YAML lines of a list or object. The caller emits the key or dash that precedes the first line."""
    if isinstance(value, list):
        for item in value:
            first, *rest = _yaml(item, indent + "  ") if isinstance(item, dict) else [json.dumps(item)]
            yield f"{indent}- {first.lstrip()}"
            yield from rest
        return
    for name, inner in value.items():
        if isinstance(inner, (dict, list)):
            yield f"{indent}{name}: "
            yield from _yaml(inner, indent + "  ")
        else:
            yield f"{indent}{name}: {json.dumps(inner, ensure_ascii=False)}"


def _xml(name: str, value: Any, indent: str) -> Iterator[str]:
    tag = name.replace(" ", "-")
    if isinstance(value, dict):
        inside: Iterable[tuple[str, Any]] = value.items()
    elif isinstance(value, list):
        inside = (("Plan" if name == "Plans" else "Item", item) for item in value)
    else:
        yield f"{indent}<{tag}>{escape(str(value))}</{tag}>"
        return
    yield f"{indent}<{tag}>"
    for inner_name, inner in inside:
        yield from _xml(inner_name, inner, indent + "  ")
    yield f"{indent}</{tag}>"


def without_costs(line: str) -> str:
    """Remove the estimates from a line of the text format, for COSTS OFF."""
    return re.sub(r"  \(cost=[\d.]+ rows=\d+ width=\d+\)", "", line, count=1)


def as_json(lines: Sequence[str]) -> str:
    """FORMAT JSON. The property `Lines` contains the text format."""
    return json.dumps(_entries(lines, with_lines=True), indent=2, ensure_ascii=False)


def as_yaml(lines: Sequence[str]) -> str:
    """FORMAT YAML."""
    return "\n".join(_yaml(_entries(lines), ""))


def as_xml(lines: Sequence[str]) -> str:
    """FORMAT XML."""
    inside: list[str] = []
    for entry in _entries(lines):
        inside += ["  <Utility-Statement />"] if entry == UTILITY else _xml("Query", entry, "  ")
    return "\n".join(['<explain xmlns="http://www.postgresql.org/2009/explain">', *inside, "</explain>"])


FORMATS: Final[dict[str, tuple[int, Callable[[Sequence[str]], str]]]] = {
    "json": (oids.JSON, as_json),
    "yaml": (oids.TEXT, as_yaml),
    "xml": (oids.XML, as_xml),
}
"""For each format, the type of the single result value and the function that builds it."""
