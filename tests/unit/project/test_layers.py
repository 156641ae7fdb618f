"""The contracts of layers in pyproject.toml hold also for imports that only annotations need.

`make layers` leaves out what stands under TYPE_CHECKING. Such an import ties two folders together all the same.
"""

from __future__ import annotations

import tomllib
from functools import cache

import grimp
import pytest

from tests.paths import ROOT

CONTRACTS = tomllib.loads((ROOT / "pyproject.toml").read_text(encoding="utf-8"))["tool"]["importlinter"]["contracts"]
LAYERS = {
    container: contract["layers"]
    for contract in CONTRACTS
    if contract["type"] == "layers"
    for container in contract["containers"]
    if container != "shardforge"  # every module may import the root, whose annotations name the client
}


@cache
def all_imports() -> grimp.ImportGraph:
    return grimp.build_graph("shardforge", cache_dir=None)


def layer_of(line: str) -> grimp.Layer:
    """A line of a contract: `a | b` may not import each other, and `a : b` may."""
    names = [name.strip(" ()") for name in line.replace(":", "|").split("|")]
    return grimp.Layer(*names, independent=":" not in line)


def upward_imports(container: str, lines: list[str]) -> list[str]:
    found = all_imports().find_illegal_dependencies_for_layers([layer_of(line) for line in lines], {container})
    routes = [route for dependency in found for route in dependency.routes]
    return sorted(f"{sorted(route.heads)} -> {list(route.middle)} -> {sorted(route.tails)}" for route in routes)


@pytest.mark.parametrize("container", LAYERS)
def test_annotations_point_down_too(container: str) -> None:
    assert upward_imports(container, LAYERS[container]) == []


def test_an_import_for_an_annotation_is_seen() -> None:
    """`Instance` names the renewer of statistics only under TYPE_CHECKING."""
    assert all_imports().direct_import_exists(
        importer="shardforge.sql.session.instance", imported="shardforge.sql.statistics.renewal"
    )
    assert upward_imports("shardforge.sql.session", ["instance", "state"])
