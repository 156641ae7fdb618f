"""Views and SQL functions around random queries of the shop, and a condition from outside that finds a few rows.

Each query has the columns `k`, `id` and `v`. An index leads from `k` to a few rows, unless the query stands between.
"""

from __future__ import annotations

from functools import partial

from tests.combinations.schemas import Dice
from tests.plans.cliffs.cases import Case, Parts, Probe, drawn, with_a_null
from tests.plans.cliffs.shop import KEYS, SHOP
from tests.plans.slots import Filled

_TABLES = (
    "SELECT brand_id AS k, id, rating AS v FROM product",
    "SELECT product_id AS k, id, stars AS v FROM review",
    "SELECT warehouse AS k, id, quantity AS v FROM stock",
)
SHAPES = {
    "": "{q}",
    "a filter": "SELECT * FROM ({q}) s WHERE v <> 2",
    "a join": "SELECT s.k, s.id, j.price AS v FROM ({q}) s JOIN variant j ON j.id = s.id",
    "an outer join": "SELECT k, s.id, coalesce(stars, 0) AS v FROM ({q}) s LEFT JOIN review ON product_id = s.id",
    "the inner side of an outer join": "SELECT s.k, j.id, s.v FROM variant j LEFT JOIN ({q}) s ON s.id = j.id",
    "a full join": "SELECT s.k, j.id, s.v FROM variant j FULL JOIN ({q}) s ON s.id = j.id",
    "EXISTS": "SELECT * FROM ({q}) s WHERE EXISTS (SELECT FROM review j WHERE j.product_id = s.id)",
    "a subquery's value": "SELECT k, id, (SELECT min(price) FROM variant WHERE product_id = s.id) AS v FROM ({q}) s",
    "LATERAL": """SELECT k, s.id, j.price AS v FROM ({q}) s,
        LATERAL (SELECT price FROM variant WHERE product_id = s.id ORDER BY price LIMIT 1) j""",
    "GROUP BY": "SELECT k, min(id) AS id, count(*)::int AS v FROM ({q}) s GROUP BY k",
    "GROUPING SETS": "SELECT k, min(id) AS id, v FROM ({q}) s GROUP BY k, ROLLUP (v)",
    "DISTINCT": "SELECT DISTINCT k, id, v FROM ({q}) s",
    "DISTINCT ON": "SELECT DISTINCT ON (k) k, id, v FROM ({q}) s ORDER BY k, v DESC, id",
    "a window": "SELECT k, id, (rank() OVER (PARTITION BY k ORDER BY v))::int AS v FROM ({q}) s",
    "unnest in the select list": "SELECT k, id, unnest(ARRAY[v, 1]) AS v FROM ({q}) s",
    "unnest in FROM": "SELECT k, id, u AS v FROM ({q}) s, unnest(ARRAY[s.v, 1]) u",
    "ORDER BY": "SELECT * FROM ({q}) s ORDER BY v, id",
    "UNION ALL": "SELECT * FROM ({q}) s UNION ALL SELECT product_id, id, price FROM variant",
    "UNION": "SELECT * FROM ({q}) s UNION SELECT product_id, id, stars FROM review",
    "INTERSECT": "SELECT * FROM ({q}) s INTERSECT SELECT brand_id, id, rating FROM product",
    "WITH": "WITH w AS ({q}) SELECT * FROM w",
    "a cast of the key": "SELECT k::int8::int AS k, id, v FROM ({q}) s",
}
_RETURNS = "RETURNS TABLE (k int, id int, v int) LANGUAGE sql STABLE"
WRAPPERS = {
    "": ("({q})",),
    "a view": ("wrapped", "CREATE VIEW wrapped AS {q}"),
    "a view of a view": (
        "wrapped",
        "CREATE VIEW core AS {q}",
        "CREATE VIEW wrapped AS SELECT * FROM core WHERE id > 0",
    ),
    "a security barrier": ("wrapped", "CREATE VIEW wrapped WITH (security_barrier) AS {q}"),
    "a function in FROM": ("wrapped()", f"CREATE FUNCTION wrapped() {_RETURNS} AS $${{q}}$$"),
    "a function with BEGIN ATOMIC": ("wrapped()", f"CREATE FUNCTION wrapped() {_RETURNS} BEGIN ATOMIC {{q}}; END"),
    "a function with an argument": (
        "wrapped(3)",
        f"CREATE FUNCTION wrapped(other int) {_RETURNS} AS $$SELECT * FROM ({{q}}) f WHERE f.v <> other$$",
    ),
}
"""What stands in FROM, and the statements that make it."""
_SAME = "CREATE FUNCTION same(a int, b int) RETURNS bool LANGUAGE sql IMMUTABLE AS 'SELECT a = b'"
_NEXT = "CREATE FUNCTION next(a int) RETURNS int LANGUAGE sql STABLE RETURN a + 1"
CONDITIONS = {
    "": ("WHERE x.k = {n}",),
    "IN a list": ("WHERE x.k IN ({n}, {n} + 1, 3)",),
    "ANY": ("WHERE x.k = ANY (ARRAY[{n}, 4])",),
    "BETWEEN": ("WHERE x.k BETWEEN {n} AND {n} + 2",),
    "OR": ("WHERE x.k = {n} AND x.v > 1 OR x.k = 7",),
    "a value of another type": ("WHERE x.k = {n}::int8",),
    "an optional filter by OR": ("WHERE {n} IS NULL OR x.k = {n}",),
    "an optional filter by COALESCE": ("WHERE x.k = coalesce({n}, x.k)",),
    "an optional filter by CASE": ("WHERE CASE WHEN {n} > 0 THEN x.k = {n} ELSE true END",),
    "a condition = true": ("WHERE (x.k = {n}) = true",),
    "NOT": ("WHERE NOT (x.k <> {n} OR x.id < 0)",),
    "a function as the condition": ("WHERE same(x.k, {n})", _SAME),
    "a function as the value": ("WHERE x.k = next({n})", _NEXT),
    "a scalar subquery": ("WHERE x.k = (SELECT parent_id FROM brand WHERE id = {n})",),
    "IN a subquery": ("WHERE x.k IN (SELECT id FROM brand WHERE parent_id = {n} / 3)",),
    "a join by a constant": ("JOIN brand b ON b.id = x.k WHERE b.id = {n}",),
    "a join by a name": ("JOIN brand b ON b.id = x.k WHERE b.name = 'brand-' || {n}",),
    "a join with VALUES": ("JOIN (VALUES ({n}), (5)) b (id) ON b.id = x.k",),
    "the first by the key": ("WHERE x.k > {n} ORDER BY x.k, x.id, x.v LIMIT 5",),
}
"""What follows the relation `x`, and the statements that it needs."""
USES = {
    "": "SELECT x.* FROM {rest}",
    "count": "SELECT count(*) FROM (SELECT x.id FROM {rest}) c",
    "UPDATE by IN": "UPDATE variant SET price = 1 WHERE id IN (SELECT x.id FROM {rest}) RETURNING id",
    "UPDATE FROM": "UPDATE variant t SET price = 1 FROM (SELECT x.id FROM {rest}) c WHERE t.id = c.id RETURNING t.id",
    "DELETE USING": "DELETE FROM stock t USING (SELECT x.id FROM {rest}) c WHERE t.id = c.id RETURNING t.id",
    "DELETE by ctid": """DELETE FROM stock WHERE ctid = ANY (ARRAY(
        SELECT ctid FROM stock WHERE id IN (SELECT x.id FROM {rest}))) RETURNING id""",
}


def case(seed: int) -> Case:
    dice = Dice(f"wrapped {seed}")
    shapes = *drawn(dice, [SHAPES], 10), *drawn(dice, [SHAPES], 65)
    parts = *shapes, *drawn(dice, [WRAPPERS], 10), *drawn(dice, [CONDITIONS], 35), *drawn(dice, [USES], 60)
    return Case(SHOP, parts, partial(_probe, seed))


def _probe(seed: int, parts: Parts) -> Probe:
    dice = Dice(f"values {seed}")
    table, numbers, bound = dice.choice(_TABLES), dice.sample(KEYS, 2), dice.chance(50)
    inner, outer, wrapper, condition, use = parts
    query = SHAPES[outer].format(q=SHAPES[inner].format(q=table))
    relation, *making = (text.format(q=query) for text in WRAPPERS[wrapper])
    rest, *needed = CONDITIONS[condition]
    text = USES[use].format(rest=f"{relation} x {rest}")
    first, second = (
        Filled(text.format(n="$1"), ("int4",), (str(number),)) if bound else Filled(text.format(n=number))
        for number in numbers
    )
    nulls = with_a_null(dice, second) if text.startswith("SELECT") else ()
    return Probe(first, setup=(*making, *needed), again=(second, *nulls))
