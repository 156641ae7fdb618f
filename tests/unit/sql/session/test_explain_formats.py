"""EXPLAIN as JSON, YAML and XML: the nodes of the text format as a tree, under PostgreSQL's names."""

from __future__ import annotations

import json
from xml.etree import ElementTree

from shardforge.sql.session.commands.explain_formats import as_json, as_xml, as_yaml

LINES = [
    "Limit  (cost=0.50..2.00 rows=3 width=8)",
    "  ->  Top-N Sort  (cost=0.50..2.00 rows=9 width=8)",
    "        Sort Key: i.id, i.name DESC",
    "        ->  Hash Left Join  (cost=0.50..2.00 rows=9 width=8)",
    "              Hash Cond: (o.item_id = i.id)",
    "              ->  Seq Scan on orders o  (cost=0.50..2.00 rows=50 width=8)",
    "              ->  Index Scan Backward using item_name on item  (cost=0.50..2.00 rows=1 width=8)"
    " (actual time=0.250 rows=2 loops=4)",
    "                    Index Cond: (item.name < 'a\"b: c'::text)",
    "Execution Time: 1.500 ms",
]


def test_a_plan_is_a_tree_in_every_format() -> None:
    [whole] = json.loads(as_json(LINES))
    limit = whole["Plan"]
    [sort] = limit["Plans"]
    [join] = sort["Plans"]
    orders, item = join["Plans"]
    assert whole["Execution Time"] == 1.5
    assert (limit["Node Type"], limit["Plan Rows"]) == ("Limit", 3)
    assert sort["Sort Key"] == ["i.id", "i.name DESC"]
    assert (join["Node Type"], join["Join Type"], join["Hash Cond"]) == ("Hash Join", "Left", "(o.item_id = i.id)")
    assert (orders["Relation Name"], orders["Alias"], orders["Parent Relationship"]) == ("orders", "o", "Outer")
    assert item == {
        "Node Type": "Index Scan",
        "Scan Direction": "Backward",
        "Index Name": "item_name",
        "Relation Name": "item",
        "Alias": "item",
        "Parent Relationship": "Inner",
        "Startup Cost": 0.5,
        "Total Cost": 2.0,
        "Plan Rows": 1,
        "Plan Width": 8,
        "Actual Total Time": 0.25,
        "Actual Rows": 2,
        "Actual Loops": 4,
        "Index Cond": "(item.name < 'a\"b: c'::text)",
    }


def test_a_filter_belongs_to_the_node_below() -> None:
    lines = [
        "Filter  (cost=0.50..2.00 rows=3 width=8)",
        "  Filter: (t.a > 2)",
        "  ->  Catalog Scan on pg_type t  (cost=0.50..2.00 rows=100 width=8)",
    ]
    [whole] = json.loads(as_json(lines))
    plan = whole["Plan"]
    assert (plan["Node Type"], plan["Relation Name"], plan["Alias"]) == ("Catalog Scan", "pg_type", "t")
    assert (plan["Plan Rows"], plan["Filter"], "Plans" in plan) == (3, "(t.a > 2)", False)


def test_yaml_and_xml_say_the_same() -> None:
    yaml = [line for line in as_yaml(LINES).splitlines() if "Cost: " not in line and "Width: " not in line]
    assert yaml[:4] == ["- Plan: ", '    Node Type: "Limit"', "    Plan Rows: 3", "    Plans: "]
    assert yaml[4:8] == [
        '      - Node Type: "Top-N Sort"',
        '        Parent Relationship: "Outer"',
        "        Plan Rows: 9",
        "        Sort Key: ",
    ]
    assert yaml[8] == '          - "i.id"'
    space = "{http://www.postgresql.org/2009/explain}"
    root = ElementTree.fromstring(as_xml(LINES))
    names = [node.text for node in root.iter(f"{space}Node-Type")]
    assert names == ["Limit", "Top-N Sort", "Hash Join", "Seq Scan", "Index Scan"]
    assert [key.text for key in root.iter(f"{space}Item")] == ["i.id", "i.name DESC"]


def test_each_statement_that_rules_make_has_its_own_entry() -> None:
    plans = [f"Insert on {table}  (cost=0.50..2.00 rows=1 width=8)" for table in ("orders", "log")]
    lines = [plans[0], "", plans[1], "", "Utility Statement", "Execution Time: 1.500 ms"]
    first, second, utility = json.loads(as_json(lines))
    assert [one["Plan"]["Relation Name"] for one in (first, second)] == ["orders", "log"]
    assert (utility, second["Execution Time"]) == ("Utility Statement", 1.5)
    tags = [one.tag.partition("}")[2] for one in ElementTree.fromstring(as_xml(lines))]
    assert tags == ["Query", "Query", "Utility-Statement"]


def test_a_statement_without_a_plan_has_the_entries_of_postgresql() -> None:
    nothing = ["Query rewrites to nothing", "Execution Time: 1.500 ms"]
    assert (json.loads(as_json(nothing)), as_yaml(nothing), len(ElementTree.fromstring(as_xml(nothing)))) == ([], "", 0)
    assert as_yaml(["Utility Statement"]) == '- "Utility Statement"'
