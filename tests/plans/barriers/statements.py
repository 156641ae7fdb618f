"""Statements that put a probing expression into every place of a query or a change.

A probe fails or sends a notice for a hidden row, and is harmless for all others. The answer of a query does not depend
on its plan.
"""

from __future__ import annotations

import re
from typing import NamedTuple

from tests.combinations.schemas import Dice
from tests.plans.barriers.schemas import MARK, SOURCES, TARGETS

FUNCTIONS = [
    f"CREATE OR REPLACE FUNCTION pg_temp.tell_{kind}(text) RETURNS int LANGUAGE plpgsql {kind} COST 0.01 AS"
    f" $$BEGIN IF $1 LIKE '%{MARK}%' THEN RAISE NOTICE '%', $1; END IF; RETURN length($1) % 5; END$$"
    for kind in ("immutable", "stable", "volatile")
] + [
    "CREATE OR REPLACE FUNCTION pg_temp.inlined(text) RETURNS int LANGUAGE sql IMMUTABLE AS 'SELECT $1::int'",
    "CREATE OR REPLACE FUNCTION pg_temp.number(int) RETURNS int LANGUAGE plpgsql STABLE AS 'BEGIN RETURN $1; END'",
]

_PROBES = (
    "@.body::int",
    "@.body::int",
    "@.n",
    "@.n",
    "(12 / @.d)",
    "(12 / @.d)",
    "lower(@.body)::int",
    "coalesce(@.body::int, 0)",
    "CASE WHEN @.k >= 0 THEN 12 / @.d END",
    "(ARRAY[@.list, @.unit] > '{{20},{1}}')::int",
    "pg_temp.tell_immutable(@.body)",
    "pg_temp.tell_immutable(ROW(@.id, @.body)::text)",
    "pg_temp.tell_stable(@.body)",
    "pg_temp.tell_volatile(@.body)",
    "pg_temp.inlined(@.body)",
    f"(@.d IS NOT NULL AND @.d = 0 AND @.k < pg_temp.tell_stable('{MARK}'))::int",
    "(SELECT @.body::int)",
    "(SELECT count(*)::int FROM mine z WHERE z.id = 12 / @.d)",
)
_FILTERS = (
    "true",
    "true",
    "true",
    "@.id = {id}",
    "@.id IN ({id}, {id}, {id})",
    "@.id > {id}",
    "@.k = {k}",
    "@.k = {k} AND @.id < 30",
    "@.d < 3",
    "@.k = {k} OR @.id = {id}",
    "@.body > '2'",
    "@.n > {k}",
    "@.k = (SELECT min(k) + {k} FROM mine)",
    "@.id = pg_temp.number({id})",
    "@.k = pg_temp.number({k})",
    "@.k = pg_temp.number({k}) AND @.id > pg_temp.number({k})",
    "@.id < current_setting('app.number')::int AND @.d = pg_temp.number({k})",
    "@.k = pg_temp.number({k}) OR @.id IN (pg_temp.number({id}), {id})",
    "(@.k, @.id) > (pg_temp.number({k}), {id})",
    f"@.d IS NULL OR @.d <> 0 OR (@.id > 0) = (pg_temp.tell_stable('{MARK}') > 0)",
    "ARRAY[@.list, @.unit] > '{{20},{1}}'",
    "{p@} > {k}",
    "{p@} = {k} AND @.k < 5",
    "{p@} IN (1, 3, 6) OR @.k = {k}",
    "(@.k = 1 AND {p@} > 1) OR (@.k = 2 AND {p@} > 2)",
    "{p@} IS NOT NULL",
    "{p@} IN (SELECT id FROM mine)",
    "{p@} NOT IN (SELECT k FROM mine)",
    "EXISTS (SELECT FROM mine y WHERE y.id = {p@})",
)
_QUERIES = (
    "SELECT a.id FROM {A} a WHERE {wa} ORDER BY {pa} {dir}, a.id {limit}",
    "SELECT a.id FROM {A} a WHERE {wa} ORDER BY {pa} {dir}, a.id {limit}",
    "SELECT a.id, {pa} FROM {A} a WHERE {wa} ORDER BY {column} {dir}, {pa}, a.id {limit}",
    "SELECT a.id, {pa} FROM {A} a WHERE {wa} ORDER BY a.id {dir} {limit}",
    "SELECT {pa} FROM {A} a WHERE {wa} ORDER BY 1 FETCH FIRST 2 ROWS WITH TIES",
    "SELECT a.id FROM {A} a WHERE {wa} ORDER BY {pa}, a.id LIMIT 2 FOR UPDATE",
    "SELECT a.id, {pa} FROM {A} a WHERE {wa} ORDER BY a.spot <-> point({k}, {pa}), a.id LIMIT 3",
    "SELECT count({pa}) FROM (SELECT * FROM {A} a WHERE {wa} ORDER BY a.spot <-> point({k}, 1) LIMIT 3) a",
    "SELECT count(*) FROM (SELECT FROM {A} a WHERE {wa} ORDER BY a.v <-> '[{k},1]' LIMIT 3) a",
    "SELECT count(*) FROM (SELECT FROM {A} a WHERE {wa} ORDER BY ARRAY[{pa}, 1]::vector <-> '[3,1]' LIMIT 3) a",
    "SELECT {extreme}({pa}) FROM {A} a WHERE {wa}",
    "SELECT min({pa}), max({column}) FROM {A} a WHERE {wa}",
    "SELECT sum({pa}), count(DISTINCT {pa}), count(*) FILTER (WHERE {pa} > 2) FROM {A} a WHERE {wa}",
    "SELECT {pa}, count(*) FROM {A} a WHERE {wa} GROUP BY 1 ORDER BY 1 {dir} {limit}",
    "SELECT a.k, sum({pa}) FROM {A} a WHERE {wa} GROUP BY ROLLUP (1) HAVING max({pa}) > 0",
    "SELECT a.body FROM {A} a WHERE {wa} GROUP BY a.body HAVING a.body::int > 1 ORDER BY a.body::int {limit}",
    "SELECT DISTINCT {pa} FROM {A} a WHERE {wa} ORDER BY 1 {dir} {limit}",
    "SELECT DISTINCT ON (1) {pa}, a.id FROM {A} a WHERE {wa} ORDER BY 1, 2 {limit}",
    "SELECT a.id, rank() OVER (ORDER BY {pa}) FROM {A} a WHERE {wa} ORDER BY 2, 1 {limit}",
    "SELECT * FROM (SELECT a.id, row_number() OVER (ORDER BY {pa}, a.id) r FROM {A} a WHERE {wa}) q WHERE r <= 3",
    "SELECT count(*) FROM (SELECT sum({pa}) OVER (PARTITION BY {pa}) s FROM {A} a WHERE {wa} LIMIT 3) q WHERE s >= 0",
    "SELECT a.id, b.id FROM {A} a {join} {B} b ON b.id = {pa} WHERE {wa} ORDER BY {pb}, 1, 2 {limit}",
    "SELECT a.id, b.id FROM {A} a {join} {B} b ON b.id = a.id AND {wb} WHERE {wa} ORDER BY {pa}, 1, 2 {limit}",
    "SELECT a.id, m.id FROM mine m {join} {A} a ON {pa} = m.id WHERE {wa} ORDER BY 2, 1 {limit}",
    "SELECT a.id, m.id FROM mine m {join} {A} a ON {column} = m.id AND {pa} >= m.k ORDER BY {pa}, 2, 1 {limit}",
    "SELECT a.id FROM mine m JOIN {A} a ON a.k = m.k WHERE m.id = {k} AND ({wa}) ORDER BY {pa} + m.k, 1 {limit}",
    "SELECT a.id, m.id FROM mine m JOIN {A} a ON a.k = m.k AND ((m.id = 1 AND {pa} > 2) OR (m.id = 2 AND {wa}))",
    "SELECT a.id, m.id FROM mine m {join} {A} a ON a.k = m.k WHERE {pa} = {k} OR (a.id = {id} AND m.k > 1)",
    "SELECT a.id, b.id FROM {A} a {join} {B} b ON b.id = a.k AND ({pa} > 2 AND {wb} OR {wa} AND {pb} = {k})",
    "SELECT a.id, m.id FROM mine m JOIN {A} a ON (a.k = m.k AND {pa} > 2) OR (a.d = m.id AND {pa} > 2 AND {wa})",
    "SELECT a.id, m.id FROM mine m {join} {A} a ON a.k = m.k AND (SELECT {pa} > m.id) WHERE {wa}",
    "SELECT a.id, b.id FROM {A} a FULL JOIN {B} b ON b.id = a.k AND {pa} IN (SELECT id FROM mine WHERE k < {pb})",
    "SELECT m.id, x FROM mine m {join} (SELECT a.k, {pa} AS x FROM {A} a) v ON v.k = m.k AND x > m.id",
    "SELECT a.id FROM {A} a LEFT JOIN mine m ON m.id = a.id WHERE m.k > 1 OR {wa} ORDER BY {pa}, 1 {limit}",
    "SELECT a.id FROM {A} a WHERE EXISTS (SELECT FROM mine m WHERE m.id = {column} AND {pa} > {k})",
    "SELECT m.id, q.* FROM mine m, LATERAL (SELECT a.id FROM {A} a WHERE a.k = m.k ORDER BY {pa}, 1 LIMIT 2) q",
    "SELECT m.id, (SELECT {extreme}({pa}) FROM {A} a WHERE {column} = m.id AND ({wa})) FROM mine m",
    "SELECT m.id FROM mine m WHERE {maybe_or} {no} EXISTS (SELECT FROM {A} a WHERE {pa} = m.id AND ({wa}))",
    "SELECT m.id FROM mine m WHERE {maybe_or} {no} EXISTS (SELECT FROM {A} a WHERE {column} = m.id AND {pa} > m.k)",
    "SELECT m.id FROM mine m WHERE m.id {no} IN (SELECT {pa} FROM {A} a WHERE {wa}) ORDER BY 1 {limit}",
    "SELECT {pa} FROM {A} a WHERE {wa} {setop} SELECT {pb} FROM {B} b ORDER BY 1 {limit}",
    "SELECT id FROM (SELECT * FROM {A} UNION ALL SELECT * FROM {B}) a WHERE {wa} ORDER BY {pa}, id {limit}",
    "WITH a AS {kept} (SELECT * FROM {A}) SELECT a.id FROM a WHERE {wa} ORDER BY {pa}, 1 {limit}",
    "SELECT a.id, g FROM {A} a, generate_series(1, {pa} % 3) g WHERE {wa} ORDER BY {pa}, 1, 2 {limit}",
    "WITH RECURSIVE r (i) AS (SELECT 1 UNION SELECT {pa} FROM r JOIN {A} a ON a.k = r.i WHERE {wa}) SELECT * FROM r",
)
_CHANGES = (
    "UPDATE {T} a SET k = {pa} WHERE {wa} RETURNING {pa}",
    "UPDATE {T} a SET k = {pa} WHERE a.id = {id}",
    "UPDATE {T} a SET k = {pb} FROM {B} b WHERE b.id = {pa} AND ({wa}) RETURNING a.body, {pb}",
    "WITH m AS (SELECT id, body::int + 1 AS x FROM mine) UPDATE {T} a SET k = x FROM m WHERE x = {column} AND ({wa})",
    "UPDATE {T} b SET k = {pb} WHERE b.id IN (SELECT a.id FROM {A} a WHERE {wa} ORDER BY {pa} LIMIT 2)",
    "DELETE FROM {T} a WHERE {wa} RETURNING a.body, {pa}",
    "DELETE FROM {T} a USING mine m WHERE m.id = {pa} AND ({wa})",
    "WITH gone AS (DELETE FROM {T} a WHERE {wa} RETURNING *) SELECT {pb} FROM gone b ORDER BY 1 LIMIT 1",
    "INSERT INTO mine SELECT 100 + row_number() OVER (), {pa}, a.body FROM {A} a WHERE {wa} ORDER BY {pa} LIMIT 3",
    "INSERT INTO {T} AS a (id, tenant, k, d, body) VALUES ({id}, 1, 1, 1, '1') ON CONFLICT (id)"
    " DO UPDATE SET k = {pa} WHERE {wa} RETURNING a.body",
    "MERGE INTO {T} a USING mine m ON {column} = m.id AND m.id = a.id AND ({wa})"
    " WHEN MATCHED AND {pa} > 2 THEN UPDATE SET k = {pa} WHEN MATCHED THEN DELETE RETURNING {pa}",
    "MERGE INTO {T} a USING mine m ON {pa} = m.id WHEN NOT MATCHED BY SOURCE AND {pa} > 2 THEN UPDATE SET k = {pa}",
    "MERGE INTO mine m USING {A} a ON a.id = m.id AND ({wa}) WHEN MATCHED AND {pa} > 1 THEN DELETE",
)
_WORDS = {
    "A": SOURCES,
    "B": SOURCES,
    "T": TARGETS,
    "id": tuple(map(str, range(1, 40))),
    "k": tuple(map(str, range(7))),
    "column": ("a.id", "a.k", "a.d", "a.tenant"),
    "dir": ("", "", "DESC"),
    "limit": ("LIMIT 1", "LIMIT 1", "LIMIT 5", "LIMIT 3 OFFSET 2", ""),
    "extreme": ("min", "max"),
    "join": ("JOIN", "JOIN", "LEFT JOIN", "RIGHT JOIN", "FULL JOIN"),
    "no": ("", "NOT"),
    "maybe_or": ("", "m.id = 0 OR"),
    "setop": ("UNION ALL", "UNION ALL", "UNION", "EXCEPT", "INTERSECT"),
    "kept": ("", "MATERIALIZED"),
    **{f"p{alias}": tuple(probe.replace("@", alias) for probe in _PROBES) for alias in "ab"},
    **{f"w{alias}": tuple(f"({one.replace('@', alias)})" for one in _FILTERS) for alias in "ab"},
}
_SLOT = re.compile(r"\{([A-Za-z_]+)\}")


class Statement(NamedTuple):
    text: str
    changes: bool


def statement(dice: Dice) -> Statement:
    changes = dice.chance(25)
    text = dice.choice(_CHANGES if changes else _QUERIES)
    while _SLOT.search(text):
        text = _SLOT.sub(lambda slot: dice.choice(_WORDS[slot[1]]), text)
    return Statement(text, changes)
