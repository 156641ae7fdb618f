"""Random statements with functions that count their calls, write and fail, in every place where an expression can be.

Which calls PostgreSQL makes must not depend on its plan. So no condition is constant, no index is of use to a call, and
the parts of a WHERE have clearly different costs. Every call has a tag of its own, which shows in the table `calls`.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from itertools import count

from tests.combinations.schemas import Dice

PURE_FAILURE = "22012"
"""The SQLSTATE of expressions that fail without any side effect."""
DEFINITION = (
    "CREATE TABLE t (id int PRIMARY KEY, a int, b int)",
    "INSERT INTO t VALUES (1, 1, 2), (2, NULL, 0), (3, 0, NULL), (4, 2, 2), (5, 2, 1)",
    "CREATE TABLE u (id int PRIMARY KEY, a int, b int)",
    "INSERT INTO u VALUES (0, 2, NULL), (1, 0, 1), (2, NULL, 3)",
    "CREATE TABLE calls (tag int, value int)",
    "CREATE SEQUENCE counter",
    "CREATE FUNCTION noted(tag int, x int) RETURNS int LANGUAGE sql AS 'INSERT INTO calls VALUES (tag, x) RETURNING x'",
    "CREATE FUNCTION counted(x int) RETURNS int LANGUAGE plpgsql"
    " AS $$ BEGIN PERFORM nextval('counter'); RETURN x; END $$",
    "CREATE FUNCTION raises(tag int, x int) RETURNS int LANGUAGE plpgsql"
    " AS $$ BEGIN INSERT INTO calls VALUES (tag, x); IF x = 0 THEN RAISE 'zero'; END IF; RETURN x; END $$",
    "CREATE FUNCTION divides(x int) RETURNS int LANGUAGE plpgsql IMMUTABLE AS 'BEGIN RETURN 2 / x; END'",
    "GRANT ALL ON t, u, calls, counter TO PUBLIC",
)
BEGIN = "BEGIN; SELECT setval('counter', 1)"
EFFECTS = (
    "SELECT 'calls', tag, value, 0 FROM calls UNION ALL SELECT 't', * FROM t"
    " UNION ALL SELECT 'counter', last_value, 0, 0 FROM counter"
)

Rows = Sequence[str]
"""The aliases of the rows that an expression can see, the innermost last. Each has the columns id, a and b."""


class Calls:
    """The statement of one seed."""

    def __init__(self, seed: int) -> None:
        self._dice = Dice(seed)
        self._tags = count(1)
        self._outer: set[str] = set()
        """The aliases that a subquery without FROM has used."""
        self._pure = self._dice.chance(25)
        """Whether its functions only fail. PostgreSQL moves such expressions, which it does not do with others."""

    def statement(self) -> str:
        """One statement, or several of which the last is the one that counts."""
        kinds: list[Callable[[], str]] = [self._query, self._query, self._grouping, self._join, self._change]
        return self._dice.choice([*kinds, self._over_subquery, self._without_rows])()

    # ---- expressions -----------------------------------------------------------------------------

    def _column(self, rows: Rows) -> str:
        dice = self._dice
        if not rows:
            return f"(SELECT {dice.choice('ab')} FROM t WHERE id = {dice.randint(1, 5)})"
        return f"{rows[-1] if dice.chance(70) else dice.choice(rows)}.{dice.choice(['a', 'a', 'b', 'b', 'id'])}"

    def _call(self, argument: str) -> str:
        if self._pure:
            return self._dice.choice([f"divides({argument})", f"(2 / {argument})"])
        tag = next(self._tags)
        calls = [f"noted({tag}, {argument})", f"counted({argument})", f"raises({tag}, {argument})"]
        return self._dice.choices([*calls, f"({argument} + 0 * nextval('counter')::int)"], (8, 2, 1, 1))[0]

    def _late(self, value: str) -> str:
        """An output that PostgreSQL surely computes behind a sort. For a subquery alone, that depends on its cost."""
        return value if self._pure else f"counted({value})"

    def _value(self, rows: Rows, depth: int = 3) -> str:
        dice = self._dice
        if depth <= 0:
            return self._call(self._column(rows)) if dice.chance(40) else self._column(rows)

        def value() -> str:
            return self._value(rows, depth - dice.randint(1, 2))

        def truth() -> str:
            return self._truth(rows, depth - dice.randint(1, 2))

        forms: list[Callable[[], str]] = [
            lambda: self._call(value()),
            lambda: f"coalesce({self._column(rows)}, {value()})",
            lambda: f"coalesce({value()}, {value()}, {value()})",
            lambda: f"CASE WHEN {truth()} THEN {value()} END",
            lambda: f"CASE WHEN {truth()} THEN {value()} WHEN {truth()} THEN {value()} ELSE {value()} END",
            lambda: f"CASE {value()} WHEN 1 THEN {value()} WHEN {value()} THEN 7 ELSE {value()} END",
            lambda: dice.choice(["({} + {})", "nullif({}, {})", "greatest({}, {})"]).format(value(), value()),
            *[lambda: self._subquery(rows, depth - 1)] * 4,
        ]
        return dice.choice(forms)()

    def _subquery(self, rows: Rows, depth: int) -> str:
        own, key = f"s{next(self._tags)}", self._column(rows)
        if self._dice.chance(25):
            rows, key = (), str(self._dice.randint(0, 2))
        if self._dice.chance(30):
            self._outer.update(rows)
            return f"(SELECT {self._value(rows, depth)})"
        value = self._value([*rows, own], depth)
        forms = [
            f"(SELECT {value} FROM u {own} WHERE {own}.id = {key})",
            f"(SELECT sum({value} + {own}.id)::int FROM u {own} WHERE {own}.id <= {key})",
            f"(SELECT {self._late(value)} FROM u {own} WHERE {own}.id >= {key} ORDER BY -{own}.id LIMIT 1)",
            f"cardinality(ARRAY(SELECT {value} FROM u {own} WHERE {own}.id < {key}))",
        ]
        return self._dice.choice(forms)

    def _truth(self, rows: Rows, depth: int = 3) -> str:
        dice = self._dice
        if depth <= 0:
            return f"{self._value(rows, 0)} {dice.choice(['> 0', '> 1', '= 2', 'IS NULL', 'IS NOT NULL'])}"
        own, column = f"s{next(self._tags)}", self._column(rows[-1:])

        def value() -> str:
            return self._value(rows, depth - 1)

        def truth() -> str:
            return self._truth(rows, depth - dice.randint(1, 2))

        forms: list[Callable[[], str]] = [
            *[lambda: f"({truth()} {dice.choice(['AND', 'OR'])} {truth()})"] * 4,
            lambda: f"NOT ({truth()})",
            lambda: f"{value()} {dice.choice(['<', '<>', 'IS DISTINCT FROM'])} {value()}",
            lambda: f"({column}, {value()}) < ({self._column(rows)}, {value()})",
            lambda: f"{column} BETWEEN 1 AND {value()}",
            lambda: f"{column} {dice.maybe(30, 'NOT ')}IN (SELECT {self._value([own], depth - 1)} FROM u {own})",
            lambda: f"EXISTS (SELECT FROM u {own} WHERE {own}.id = {column} AND {self._costly([*rows, own], 0)})",
        ]
        if rows and rows[-1] not in self._outer:  # items with a column of their own query are compared one by one
            forms.append(lambda: f"{column} IN ({self._column(rows[-1:])}, {value()} + {rows[-1]}.id)")
        return dice.choice(forms)()

    def _costly(self, rows: Rows, depth: int = 2) -> str:
        """A condition that PostgreSQL takes as a whole, and tests after any comparison of columns."""
        return f"coalesce({self._truth(rows, depth)}, divides({rows[-1]}.id + 1) > 1)"

    def _where(self, rows: Rows) -> str:
        dice = self._dice
        parts = [self._costly(rows)] if dice.chance(60) else []
        if dice.chance(50):
            parts.append(f"{rows[-1]}.{dice.choice('ab')} {dice.choice(['> 0', '<> 0', '% 2 = 0'])}")
        dice.shuffle(parts)
        return f" WHERE {' AND '.join(parts)}" if parts else ""

    # ---- statements ------------------------------------------------------------------------------

    def _query(self) -> str:
        dice, value = self._dice, self._value(["t"])
        limit = f"LIMIT {dice.randint(1, 3)}{dice.maybe(30, ' OFFSET 1')}"
        forms: list[Callable[[], str]] = [
            lambda: f"SELECT id, {value}, {self._truth(['t'], 2)} FROM t{self._where(['t'])}",
            lambda: f"SELECT id, {self._late(value)} FROM t{self._where(['t'])} ORDER BY b, -id {limit}",
            lambda: f"SELECT id, {self._late(value)} FROM t ORDER BY a, -id {limit} FOR UPDATE",
            lambda: f"SELECT id FROM t ORDER BY {value}, id {limit}",
            lambda: f"SELECT DISTINCT {value} FROM t",
            lambda: f"SELECT id, generate_series(1, {value}) FROM t",
            lambda: f"SELECT id, g FROM t, generate_series(1, {value} + t.id) g",
            lambda: f"SELECT {value} FROM t UNION ALL SELECT {self._value(['u'], 2)} FROM u",
            lambda: (
                "WITH RECURSIVE r AS (SELECT * FROM t WHERE id = 2 UNION ALL"
                f" SELECT id + 1, {self._value(['r'])}, a FROM r WHERE id < 5) SELECT * FROM r"
            ),
        ]
        return dice.choice(forms)()

    def _grouping(self) -> str:
        dice, value = self._dice, self._value(["t"], 2)
        wanted = dice.maybe(70, f" FILTER (WHERE {self._truth(['t'], dice.randint(0, 2))})")
        forms: list[Callable[[], str]] = [
            lambda: f"SELECT sum({value}){wanted}, count({self._value(['t'], 1)}) FROM t{self._where(['t'])}",
            lambda: f"SELECT b, count(DISTINCT {value}){wanted} FROM t GROUP BY b",
            lambda: f"SELECT array_agg({value} ORDER BY {self._value(['t'], 2)}, id){wanted} FROM t",
            lambda: f"SELECT percentile_disc(0.5) WITHIN GROUP (ORDER BY {value}){wanted} FROM t",
            lambda: f"SELECT {value} + id / 9, count(*) FROM t GROUP BY 1",
            lambda: f"SELECT {value} FROM t GROUP BY id, a, b HAVING coalesce({self._truth(['t'], 2)}, count(*) > 1)",
            lambda: f"SELECT id, sum({value}){wanted} OVER ({dice.choice(['ORDER BY id', 'PARTITION BY b'])}) FROM t",
            lambda: f"SELECT id, rank() OVER (PARTITION BY {value} ORDER BY {self._value(['t'], 1)}) FROM t",
        ]
        return dice.choice(forms)()

    def _join(self) -> str:
        dice = self._dice
        kind = dice.choice(["JOIN", "LEFT JOIN", "RIGHT JOIN"])
        both = f"coalesce({self._truth(['t', 'u'], 2)}, divides(t.id + u.id) > 0)"
        forms = [
            f"SELECT t.id, u.id, {self._value(['t', 'u'], 2)} FROM t {kind} u ON u.id = t.a AND {both}",
            f"SELECT t.id, u.id, {self._value(['u', 't'])} FROM t FULL JOIN u ON u.id = t.b",
            f"SELECT t.id, l.x FROM t LEFT JOIN LATERAL (SELECT {self._value(['t', 'u'], 2)} AS x FROM u"
            " WHERE u.id < t.a OFFSET 0) l ON true",
        ]
        return dice.choice(forms)

    def _over_subquery(self) -> str:
        dice = self._dice
        inner = f"SELECT id, {self._value(['t'], 2)} AS a, b, a AS plain FROM t"
        guard = dice.choice(["q.plain > 0", "q.b > 0", "q.plain > 0 AND q.b > 0"])
        users = [
            f"SELECT id, CASE WHEN {guard} THEN q.a END FROM {{}} q",
            f"SELECT sum(q.a) FILTER (WHERE {guard}) FROM {{}} q",
            "SELECT id, q.a FROM {} q ORDER BY plain DESC, id LIMIT 2",
        ]
        if self._pure:
            users += [
                f"SELECT id, {self._value(['q'], 2)} FROM {{}} q{self._where(['q'])}",
                f"SELECT u.id, CASE WHEN {guard} THEN q.a END FROM {{}} q LEFT JOIN u ON u.id = q.b",
            ]
        user = dice.choice(users)
        forms = [
            user.format(f"({inner})"),
            f"WITH w AS ({inner}) {user.format('w')}",
            f"CREATE VIEW v AS {inner}; {user.format('v')}",
        ]
        return dice.choice(forms)

    def _without_rows(self) -> str:
        value = self._value(())
        forms: list[Callable[[], str]] = [
            lambda: f"SELECT {value}, {self._truth((), 2)}",
            lambda: f"VALUES ({value}), ({self._value((), 2)})",
            lambda: f"SELECT id FROM t ORDER BY id LIMIT {value}",
            lambda: f"INSERT INTO t VALUES (8, {value}, {self._value((), 1)})",
            lambda: (
                f"DO $$ DECLARE x int; BEGIN x := {value}; IF ({self._truth((), 2)})"
                " THEN INSERT INTO calls VALUES (0, x); END IF; END $$"
            ),
        ]
        return self._dice.choice(forms)()

    def _change(self) -> str:
        dice, value = self._dice, self._value(["t"], 2)
        returning = dice.maybe(50, f" RETURNING id, {self._value(['t'], 2)}")
        forms: list[Callable[[], str]] = [
            lambda: f"UPDATE t SET a = {value}, b = {self._value(['t'], 2)}{self._where(['t'])}{returning}",
            lambda: f"UPDATE t SET (a, b) = (SELECT {value}, t.a){returning}",
            lambda: f"UPDATE t SET a = {self._value(['t', 'u'], 2)} FROM u WHERE u.id = t.b",
            lambda: f"DELETE FROM t{self._where(['t'])}{returning}",
            lambda: f"INSERT INTO t SELECT id + 10, {self._value(['u'])}, b FROM u{returning}",
            lambda: (
                f"INSERT INTO t VALUES (2, 1, 1), (3, NULL, 2), (9, 0, 0) ON CONFLICT (id) DO UPDATE"
                f" SET a = {self._value(['excluded', 't'], 2)} WHERE {self._costly(['excluded', 't'])}{returning}"
            ),
            lambda: (
                f"MERGE INTO t USING u ON t.id = u.id WHEN MATCHED AND {self._costly(['u', 't'])} THEN DELETE"
                f" WHEN MATCHED THEN UPDATE SET a = {value}"
                f" WHEN NOT MATCHED THEN INSERT VALUES (7, {self._value(['u'], 2)}, 0)"
            ),
            lambda: (
                "CREATE TABLE p AS TABLE t; GRANT ALL ON p TO PUBLIC; ALTER TABLE p ENABLE ROW LEVEL SECURITY;"
                f" CREATE POLICY own ON p USING ({self._costly(['p'])}); SET LOCAL ROLE member;"
                f" SELECT id FROM p WHERE {self._costly(['p'], 1)}"
            ),
        ]
        return dice.choice(forms)()
