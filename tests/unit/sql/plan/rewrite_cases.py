"""Queries at the edges of the relational rewrites, over small tables full of NULLs and duplicates.

Each answer is a set of rows that does not depend on the plan.
"""

from __future__ import annotations

from pathlib import Path
from random import Random

from shardforge.sql.session.session import Session
from tests.inprocess import run, run_text

SCHEMA = Path(__file__).with_name("rewrite_schema.sql").read_text()
EDGES = Path(__file__).with_name("rewrite_edges.sql").read_text().splitlines()[1:]

_COLUMNS = ("id", "x", "y")
_OF_ROWS = ("row_number()", "lag(id)", "lead(id, 3, -1)", "lag(id, -2)", "lead(id, y - 2)", "ntile(3)")
_OF_PEERS = ("rank()", "dense_rank()", "cume_dist()", "sum(id)", "count(y)", "max(id) FILTER (WHERE y > 1)")
_PICKING = ("first_value(id)", "last_value(id)", "nth_value(id, 3)", "array_agg(id)")
_FRAMES = (
    "UNBOUNDED PRECEDING AND CURRENT ROW",
    "2 PRECEDING AND 1 PRECEDING",
    "1 PRECEDING AND 0 PRECEDING",
    "1 PRECEDING AND 2 FOLLOWING",
    "1 FOLLOWING AND 3 FOLLOWING",
    "CURRENT ROW AND UNBOUNDED FOLLOWING",
)


def steps_of(query: str) -> list[str]:
    """The statements that run a query in a transaction. The last gives its answer."""
    return ["BEGIN", *["SELECT setval('calls', 1)"] * ("calls" in query), *query.split("; ")]


async def rows_of(session: Session, query: str) -> list[list[str | None]]:
    """The rows of a query as texts, in an order of their own. Its changes are rolled back."""
    answers = [(await run_text(session, step))[0] for step in steps_of(query)]
    await run(session, "ROLLBACK")
    return sorted(answers[-1], key=repr)


def nested_subqueries(seed: int) -> str:
    """Subqueries up to three deep, which depend on any of the queries around them."""
    dice = Random(seed)
    return f"SELECT id FROM a t0 WHERE {_subquery(dice, ['t0'], dice.randint(2, 3))}"


def _subquery(dice: Random, outer: list[str], depth: int) -> str:
    own = f"t{len(outer)}"
    source = f"{dice.choice('abbcc')} {own}"
    conditions = [_link(dice, own, outer[-1])] * (dice.random() < 0.8)
    if dice.random() < 0.3:
        conditions.append(_link(dice, own, dice.choice(outer)))
    if dice.random() < 0.2:
        links = (_link(dice, f"{own}j", other) for other in (own, dice.choice(outer)))
        source += f" {dice.choice(('', '', 'LEFT', 'RIGHT'))} JOIN c {own}j ON {' AND '.join(links)}"
    if dice.random() < 0.4:
        conditions.append(f"{dice.choice((own, own, outer[-1]))}.id < {dice.randint(2, 20)}")
    if depth > 1:
        conditions += [_subquery(dice, [*outer, own], depth - 1) for _ in range(dice.choice((1, 1, 1, 2)))]
    dice.shuffle(conditions)
    query = f"SELECT {own}.{dice.choice(_COLUMNS)} FROM {source} WHERE {' AND '.join(conditions) or 'true'}"
    value = f"{dice.choice(outer)}.{dice.choice(_COLUMNS)}"
    forms = {"EXISTS ({})": 5, "EXISTS ({} LIMIT 1)": 3, "NOT EXISTS ({})": 4, f"{value} IN ({{}})": 3}
    forms |= {f"{value} NOT IN ({{}})": 1, f"({value} = 1 OR EXISTS ({{}}))": 3}
    return dice.choices(list(forms), list(forms.values()))[0].format(query)


def _link(dice: Random, one: str, other: str) -> str:
    return f"{one}.{dice.choice(_COLUMNS)} {dice.choice('=======<')} {other}.{dice.choice(_COLUMNS)}"


def first_rows_of_windows(seed: int) -> str:
    """Window functions in the order of an index, under a LIMIT. Those that tell peers apart have none."""
    dice = Random(seed)
    partition, order = dice.choice(
        [("", "id"), ("", "id DESC"), ("", "x"), ("", "x DESC"), ("", "n"), ("x", "y"), ("x", "y, id"), ("n", "id")]
    )
    is_total = "id" in order
    modes = ["GROUPS", *["ROWS"] * is_total, *["RANGE"] * ("," not in order)]
    frame = (
        f"{dice.choice(modes)} BETWEEN {dice.choice(_FRAMES)} {dice.choice(('', '', 'EXCLUDE TIES', 'EXCLUDE GROUP'))}"
    )
    calls = dice.sample(_OF_PEERS + (_OF_ROWS + _PICKING) * is_total, 2)
    return (
        f"SELECT id, {calls[0]} OVER w, {calls[1]} OVER w FROM a"
        f" WINDOW w AS ({partition and 'PARTITION BY '}{partition} ORDER BY {order} {frame})"
        f" ORDER BY {partition and partition + ', '}{order}, id"
        f" LIMIT {dice.randint(1, 4)} OFFSET {dice.choice((0, 3, 11, 57))}"
    )
