"""Joins of the forum's posts `p` and another table `o`, with conditions on both that AND and OR combine.

Most queries have a condition for which an index finds a few rows, and another one that many rows pass.
"""

from __future__ import annotations

from functools import partial
from typing import NamedTuple

from tests.combinations.schemas import Dice
from tests.plans.cliffs import forum
from tests.plans.cliffs.cases import Case, Parts, Probe, drawn


class Other(NamedTuple):
    """A table that is joined to the posts."""

    table: str
    link: str
    few: dict[str, str]
    """Its own conditions for the names of `FEW`. For the other names it has the plainest."""
    state: str
    """A column with two common values and a rare one. Its value has the same name."""
    common: str
    """The common values."""
    nullable: str


FEW = {
    "": "p.user_id = :user",
    "a key": "p.id = :post",
    "a range of keys": "p.id BETWEEN :post AND :post + 20",
    "one bound": "p.id < :n",
    "a list": "p.id = ANY (:posts)",
    "a recent time": "p.created_at > :recent",
    "a prefix": "p.slug LIKE :prefix",
    "a trigram": "p.title ILIKE :infix",
    "a regular expression": "p.title ~ :word",
    "an expression": "(p.created_at AT TIME ZONE 'UTC')::date = :day",
    "a cast": "p.legacy_id::int = :legacy",
    "jsonb": "p.meta @> :ref",
    "an array": "p.tags && ARRAY[:tag]",
    "text search": "to_tsvector('simple', p.title) @@ plainto_tsquery('simple', :word)",
}
_FEW_USERS = {
    "": "o.id = :other",
    "a range of keys": "o.id BETWEEN :other AND :other + 5",
    "a list": "o.id = ANY (:users)",
    "a recent time": "o.created_at > :recent",
    "a trigram": "o.name ILIKE :infix",
    "an expression": "lower(o.email) = :email",
    "jsonb": "o.profile @> :team",
}
_FEW_CHILDREN = {
    "": "o.user_id = :other",
    "a key": "o.id = :comment",
    "a range of keys": "o.id BETWEEN :comment AND :comment + 20",
    "a list": "o.user_id = ANY (:users)",
}
_AUTHORS = Other("users", "o.id = p.user_id", _FEW_USERS, "role", "'member', 'moderator'", "invited_by")
OTHERS = {
    "": Other("comments", "o.post_id = p.id", _FEW_CHILDREN, "state", "'visible', 'hidden'", "parent_id"),
    "a parent": _AUTHORS,
    "an optional parent": _AUTHORS._replace(link="o.id = p.editor_id"),
    "optional children": Other(
        "notifications", "o.post_id = p.id", _FEW_CHILDREN, "kind", "'reply', 'mention'", "read_at"
    ),
}
_POSTS = Other("posts", "", FEW, "status", "'published', 'draft'", "deleted_at")
MANY = {
    "": "{x}.id > 5",
    "a state": "{x}.{state} = :{state}",
    "a list of states": "{x}.{state} IN ({common})",
    "all states but one": "{x}.{state} <> :{state}",
    "an optional state": "(:{state}? IS NULL OR {x}.{state} = :{state}?)",
    "an optional key": "(:last? IS NULL OR {x}.id = :last?)",
    "a pattern": "{x}.{state} LIKE '%e%'",
    "IS NULL": "{x}.{nullable} IS NULL",
    "COALESCE": "coalesce({x}.{state}, :{state}) = :{state}",
    "an old time": "{x}.created_at < :moment",
}
WHERES = {
    "": "{few} AND {many_others}",
    "from the other table": "{few_others} AND {many}",
    "many of both": "{few} AND {many} AND {many_others}",
    "OR on one table": "({few} OR {second}) AND {many_others}",
    "OR across the join": "({few} OR {second} AND {many_others})",
    "OR across the join in both arms": "({few} AND {many_others} OR {second} AND {few_others})",
    "OR across the join, from the other table": "({few_others} AND {many} OR {second_others} AND p.views > 9)",
    "OR across the join, under AND": "{many} AND ({second} OR {few} AND {many_others})",
    "OR across the join, with a common part": "({many} AND {few} OR {many} AND {second} AND {many_others})",
}
BROAD = {
    "no index": "{many_others}",
    "no index, and rows without a partner": "(o.id IS NULL OR {many_others})",
    "no index, and few rows pass": "coalesce(o.id, 0) % 40 = 1 AND {many}",
}
"""Only a page has these, because they read much on any server."""
JOINS = {
    "": "posts p JOIN {table} o ON {link} WHERE {where}",
    "a left join": "posts p LEFT JOIN {table} o ON {link} WHERE {where}",
    "two left joins": """posts p LEFT JOIN {table} o ON {link} LEFT JOIN forums f ON f.id = p.forum_id
        WHERE {where} AND f.is_private IS NOT TRUE""",
    "a right join": "posts p RIGHT JOIN {table} o ON {link} WHERE {where}",
    "a third table": "posts p JOIN {table} o ON {link} JOIN users a ON a.id = p.user_id WHERE {where} AND a.is_active",
    "a view": "live_posts p LEFT JOIN {table} o ON {link} WHERE {where}",
    "conditions in ON": "posts p JOIN {table} o ON {link} AND {where}",
}
PAGES = {
    "a page by key": "SELECT p.id, p.title, p.meta, o.id FROM {rest} ORDER BY p.id, o.id LIMIT :page",
    "a page by time": "SELECT p.id, p.title, p.meta, o.id FROM {rest} ORDER BY p.created_at DESC, o.id LIMIT :page",
    "a page without an index": "SELECT p.id, p.meta, o.id FROM {rest} ORDER BY p.views, p.id, o.id LIMIT :page",
}
USES = {
    "": "SELECT p.id, p.title, o.id FROM {rest}",
    "count": "SELECT count(*), max(o.created_at) FROM {rest}",
    "groups": "SELECT p.id, count(o.id) FROM {rest} GROUP BY p.id",
    "DISTINCT": "SELECT DISTINCT p.user_id FROM {rest}",
    "EXISTS": "SELECT EXISTS (SELECT FROM {rest})",
    "IN": "SELECT user_id, value FROM votes WHERE post_id IN (SELECT p.id FROM {rest})",
    "UPDATE": "UPDATE votes SET value = 0 FROM (SELECT p.id FROM {rest}) s WHERE post_id = s.id",
    "DELETE": "DELETE FROM votes WHERE post_id IN (SELECT p.id FROM {rest})",
    **PAGES,
}


def case(seed: int) -> Case:
    dice = Dice(f"joins {seed}")
    (where,), (use,) = drawn(dice, [WHERES], 25), drawn(dice, [USES], 30)
    if dice.chance(8):
        (where,), (use,) = drawn(dice, [BROAD], 0), drawn(dice, [PAGES], 0)
    tables = *drawn(dice, [OTHERS], 35), *drawn(dice, [JOINS], 25)
    conditions = *drawn(dice, [FEW], 10), *drawn(dice, [FEW], 50), *drawn(dice, [MANY], 5)
    return Case(forum.FORUM, (where, *tables, *conditions, use), partial(_probe, seed))


def _probe(seed: int, parts: Parts) -> Probe:
    where, joined, join, few, second, many, use = parts
    other = OTHERS[joined]
    condition = {**WHERES, **BROAD}[where].format(
        few=FEW[few],
        second=FEW[second] if second != few else "p.editor_id = :other",
        few_others=other.few.get(few, other.few[""]),
        second_others=other.few.get(second, other.few[""]) if second != few else "o.id = :n + 9",
        many=MANY[many].format(x="p", **_POSTS._asdict()),
        many_others=MANY[many].format(x="o", **other._asdict()),
    )
    rest = JOINS[join].format(table=other.table, link=other.link, where=condition)
    probe = forum.probe(USES[use].format(rest=rest), Dice(f"values {seed}"))
    return probe._replace(ordered=use in PAGES)
