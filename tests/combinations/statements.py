"""Random statements on a schema of `schemas`."""

from __future__ import annotations

from tests.combinations.schemas import COLUMNS, STORED, Dice, Relation, Schema


class Statements:
    """The statements of one seed."""

    def __init__(self, schema: Schema, seed: int) -> None:
        self._schema = schema
        self._dice = Dice(f"statements {seed}")

    def role(self) -> str:
        """Who runs them."""
        return self._dice.choice(["member"] * 7 + ["keeper", "keeper", "NONE"]) if self._schema.secured else "NONE"

    def some(self) -> list[str]:
        """One statement, or a few."""
        dice = self._dice
        kinds = [self._insert, self._upsert, self._update, self._delete, self._merge, self._with, self._other]
        chosen = dice.choices(kinds, [12, 22, 32, 16, 9, 5, 4], k=dice.choice([1, 1, 1, 1, 1, 2, 2, 3]))
        return [kind(self._target()) for kind in chosen]

    def _target(self) -> Relation:
        dice, schema = self._dice, self._schema
        views = [one for one in schema.relations if one.shows]
        return dice.choice(dice.choices([schema.roots, views or schema.roots, schema.relations], [5, 3, 2])[0])

    def _value(self) -> str:
        return "NULL" if self._dice.chance(3) else str(self._dice.randint(1, 9 if self._dice.chance(25) else 6))

    def _row(self, target: Relation, *, fresh: int, defaults: bool = True) -> str:
        """Values that resemble a stored row, so that many find what they refer to. `fresh`: percent of new keys."""
        dice = self._dice
        like = dice.choice(target.root.rows)
        values = {name: str(like[name] or "NULL") if dice.chance(85) else self._value() for name in COLUMNS}
        if dice.chance(fresh):
            values["id"] = str(dice.randint(6, 8))
        if dice.chance(70):
            values["v"] = str(dice.randint(1, 9))
        if defaults and dice.chance(15):
            values[dice.choice(COLUMNS[1:])] = "DEFAULT"
        return f"({', '.join(values.values())}, {dice.name()})"

    def _rows(self, target: Relation, *, fresh: int, defaults: bool = True) -> str:
        count = self._dice.choice([1, 1, 2, 3])
        return f"VALUES {', '.join(self._row(target, fresh=fresh, defaults=defaults) for _ in range(count))}"

    def _returning(self, target: Relation) -> str:
        dice = self._dice
        choices = ["t.*", "t.*", "t.id, t.v + 1", "t", "1", "t.*" if target.shows else "t.tableoid::regclass, t.k"]
        return dice.maybe(50, f" RETURNING {dice.choice(choices)}")

    def _where(self) -> str:
        dice = self._dice
        number = dice.choice(STORED)
        few = [f"t.id IN {tuple(sorted(dice.sample(STORED, 2)))}", f"t.{dice.choice(COLUMNS)} = {number}"]
        few.append(f"t.n = {dice.name()}")
        tests = [f"t.id = {number}"] * 4 + few + [dice.condition("t.")]
        return dice.maybe(92, f" WHERE {dice.choice(tests)}")

    def _assignments(self, target: Relation, *others: str) -> str:
        """`others`: the rows that values may come from, beside the one that changes.

        No row takes over the key of a row in another partition: PostgreSQL cannot be made to change that one first.
        """
        dice, found = self._dice, []
        for name in dice.some(COLUMNS, 2):
            values = [self._value(), self._value(), f"t.{name}"]
            step = dice.choice([1, 2, 6])
            far = not others and target.root.partitioned and name in (*target.key, *target.unique)
            values += [f"t.{name} + {6 if far else step}", "DEFAULT"]
            values += [f"{other}.{name}" for other in others] * 4
            found.append(f"{name} = {dice.choice(values)}")
        if dice.chance(25):
            found.append(f"n = {dice.choice(['upper(t.n)', 'lower(t.n)', dice.name(), *(f'{o}.n' for o in others)])}")
        return ", ".join(found)

    def _joined(self, word: str) -> str:
        """A join that finds at most one partner for a row: PostgreSQL takes any of several."""
        dice = self._dice
        other = dice.choice(self._schema.relations).name
        source = f"(SELECT id, min(k) k, min(r) r, min(v) v, upper(min(n)) n FROM {other} GROUP BY id) s"
        return f" {word} {source} WHERE s.id = t.{dice.choice(['id', 'r'])} AND s.id = {dice.choice(STORED)}"

    def _source(self, target: Relation, fresh: int) -> str:
        dice = self._dice
        if dice.chance(85):
            return self._rows(target, fresh=fresh)
        other = dice.choice(self._schema.relations).name
        return f"SELECT id + {dice.choice([0, 2, 6])}, k, r, v, n FROM {other} t{self._where()} ORDER BY 1, 2, 3, 4, 5"

    def _insert(self, target: Relation) -> str:
        return f"INSERT INTO {target.name} AS t (id, k, r, v, n) {self._source(target, 85)}{self._returning(target)}"

    def _upsert(self, target: Relation) -> str:
        dice = self._dice
        keys = [key for key in (target.key, target.key, target.unique) if key]
        arbiter = f" ({', '.join(dice.choice(keys))})" if keys and dice.chance(90) else ""
        action = "NOTHING"
        if arbiter and dice.chance(80):
            where = dice.maybe(30, f" WHERE {dice.condition(dice.choice(['t.', 'excluded.']))}")
            action = f"UPDATE SET {self._assignments(target, 'excluded')}{where}"
        return (
            f"INSERT INTO {target.name} AS t (id, k, r, v, n) {self._source(target, 25)}"
            f" ON CONFLICT{arbiter} DO {action}{self._returning(target)}"
        )

    def _named(self, target: Relation) -> str:
        return f"{self._dice.maybe(6, 'ONLY ')}{target.name} t"

    def _update(self, target: Relation) -> str:
        if self._dice.chance(12):
            rest = self._assignments(target, "s") + self._joined("FROM")
        else:
            rest = self._assignments(target) + self._where()
        return f"UPDATE {self._named(target)} SET {rest}{self._returning(target)}"

    def _delete(self, target: Relation) -> str:
        rest = self._joined("USING") if self._dice.chance(12) else self._where()
        return f"DELETE FROM {self._named(target)}{rest}{self._returning(target)}"

    def _merge(self, target: Relation) -> str:
        dice = self._dice
        target = target.root if target.shows else target
        clauses = [
            f"WHEN MATCHED AND {dice.condition('t.')} THEN {dice.choice(['DELETE', 'DELETE', 'DO NOTHING'])}",
            f"WHEN MATCHED THEN UPDATE SET {self._assignments(target, 's')}",
            "WHEN NOT MATCHED THEN INSERT (id, k, r, v, n) VALUES (s.id, s.k, s.r, s.v, s.n)",
        ]
        chosen = [clause for clause in clauses if dice.chance(65)] or clauses
        row = self._row(target, fresh=30, defaults=False).replace("NULL", "NULL::int")
        return (
            f"MERGE INTO {self._named(target)} USING (VALUES {row}) s (id, k, r, v, n)"
            f" ON t.id = s.id {' '.join(chosen)}"
        )

    def _with(self, target: Relation) -> str:
        """Rows that one change returns go into another."""
        dice, other = self._dice, self._target()
        first = dice.choice([f"DELETE FROM {target.name} t", f"UPDATE {target.name} t SET {self._assignments(target)}"])
        return (
            f"WITH changed AS ({first}{self._where()} RETURNING id, k, r, v, n)"
            f" INSERT INTO {other.name} AS t (id, k, r, v, n)"
            f" SELECT id + {dice.choice([0, 2, 6])}, k, r, v, n FROM changed"
            f" ORDER BY 1, 2, 3, 4, 5{self._returning(other)}"
        )

    def _other(self, target: Relation) -> str:
        dice = self._dice
        table = target.root if target.shows else target
        query = f"SELECT * FROM {self._named(target)}{self._where()}{dice.maybe(40, ' FOR UPDATE')}"
        return dice.choice([query, query, f"TRUNCATE {table.name}{dice.maybe(70, ' CASCADE')}"])
