"""Random schemas in which partitions, inheritance, views, triggers, foreign keys and policies meet.

Every relation has the integer columns id, k, r and v, so that any expression fits any of them. The values are few, so
that statements often meet a key, a bound or a policy. Foreign keys lead from r to id, or from (r, k) to (id, k).
Every relation also has the text n, which ignores case. Conditions, triggers and some unique keys compare it.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field
from random import Random

COLUMNS = ("id", "k", "r", "v")
ANY_CASE = "CREATE COLLATION any_case (provider = icu, locale = 'und-u-ks-level2', deterministic = false)"
NAMES = ("ann", "bob", "cy", "dee", "eve", "fay", "gus")
ROLES = ("member", "keeper")
STORED = range(1, 7)
"""The values of the first rows. Every partitioned table has a place for these."""
SEES = "sees"
"""In the notice of a trigger's call, this word comes before what the trigger has read from a table."""
EVENTS = ("INSERT", "UPDATE", "DELETE")
ACTIONS = ("NO ACTION", "RESTRICT", "CASCADE", "CASCADE", "CASCADE", "SET NULL", "SET DEFAULT")


class Dice(Random):
    """The choices of one seed."""

    def chance(self, percent: int) -> bool:
        return self.randrange(100) < percent

    def maybe(self, percent: int, text: str) -> str:
        return text if self.chance(percent) else ""

    def some[T](self, items: Sequence[T], most: int) -> list[T]:
        """At least one of the items, in any order."""
        return self.sample(items, self.randint(1, min(most, len(items))))

    def spelled(self, name: str) -> str:
        """A name in any case."""
        return self.choice([name, name.upper(), name.title()])

    def name(self) -> str:
        """A literal for the column n."""
        return repr(self.spelled(self.choice(NAMES)))

    def condition(self, prefix: str = "") -> str:
        """A condition that most rows fulfil."""
        if self.chance(20):
            tests = [f"<> {self.name()}", f"NOT IN ({self.name()}, 'Zoe')", f"IS DISTINCT FROM {self.name()}", "< 'Fb'"]
            return f"{prefix}n {self.choice(tests)}"
        test = self.choice([f"<> {self.randint(1, 6)}", f"< {self.randint(5, 8)}", f"> {self.randint(1, 2)}"])
        return f"{prefix}{self.choice(COLUMNS)} {test}"


@dataclass(eq=False)
class Relation:
    """A table or a view."""

    name: str
    key: tuple[str, ...] = ()
    """The primary key."""
    unique: tuple[str, ...] = ()
    above: Relation | None = None
    """The table that it is a partition or a child of."""
    shows: Relation | None = None
    """What a view reads."""
    partitioned: bool = False
    referenced: bool = False
    instead: bool = False
    """Whether INSTEAD OF triggers are on this view or on one below."""
    rows: list[dict[str, int | str | None]] = field(default_factory=list)
    """The first rows that are inserted by its name."""

    @property
    def root(self) -> Relation:
        """The table at the top of its family."""
        nearer = self.above or self.shows
        return self if nearer is None else nearer.root


class Schema:
    """The schema of one seed. Its rows are inserted after `tables` and before `features`."""

    def __init__(self, seed: int) -> None:
        self._dice = dice = Dice(f"schema {seed}")
        self.tables = [ANY_CASE]
        self.features: list[str] = []
        self.relations: list[Relation] = []
        self.roots: list[Relation] = []
        self.secured = dice.chance(40)
        for name in "abc"[: dice.choice([1, 2, 2, 2, 3])]:
            self._family(name)
        for number in range(dice.choice([0, 1, 1, 2, 3])):
            self._view(f"w{number}")
        for number in range(dice.choice([0, 2, 3, 4, 6, 8])):
            self._trigger(number)
        if self.secured:
            self._policies()

    def inserts(self, order: Dice | None = None) -> list[str]:
        """The first rows: in the order of their keys, which is ShardForge's, or as `order` chooses."""
        found = []
        for table in self.relations:
            rows = table.rows
            if order is not None:
                rows = rows[::-1] if order.chance(30) else order.sample(rows, len(rows))
            values = ", ".join(
                str(tuple(row[name] for name in (*COLUMNS, "n"))).replace("None", "NULL") for row in rows
            )
            if rows:
                found.append(f"INSERT INTO {table.name} (id, k, r, v, n) VALUES {values}")
        return found

    def definition(self) -> list[str]:
        """All that makes the schema."""
        return [*self.tables, *self.inserts(), *self.features]

    def contents(self) -> str:
        """The query for the rows of all tables."""
        return " UNION ALL ".join(f"SELECT tableoid::regclass::text, t::text FROM {t.name} t" for t in self.roots)

    # ---- tables ----------------------------------------------------------------------------------

    def _family(self, name: str) -> None:
        dice = self._dice
        kind = dice.choice(["plain", "plain", "partitioned", "partitioned", "partitioned", "inherited"])
        by = [dice.choice(["id", "k", "k", "r"]) for _ in range(dice.choice([1, 1, 2]))]
        by = by if kind == "partitioned" else []
        table = Relation(name, partitioned=bool(by))
        if "r" not in by and dice.chance(90):
            table.key = ("id", "k") if "k" in by or dice.chance(15) else ("id",)
        if dice.chance(25):
            table.unique = tuple(dict.fromkeys([dice.choice("vvn"), *by]))
        columns = ["id int", f"k int DEFAULT {dice.randint(1, 6)}", f"r int{dice.maybe(70, ' DEFAULT 2')}"]
        columns.append(f"v int{dice.maybe(20, ' NOT NULL')}{dice.maybe(50, ' DEFAULT 7')}")
        columns.append(f"n text COLLATE any_case{dice.maybe(50, f' DEFAULT {dice.name()}')}")
        if dice.chance(25):
            columns.append("g int GENERATED ALWAYS AS (k * 10 + v) STORED")
        if dice.chance(25):
            columns.append("CONSTRAINT small CHECK (v < 9)")
        keys = [f"PRIMARY KEY ({', '.join(table.key)})"] if table.key else []
        if table.unique:
            timing = dice.maybe(0 if "n" in table.unique else 25, self._deferrable())
            keys.append(f"UNIQUE ({', '.join(table.unique)}){timing}")
        self.relations.append(table)
        self.roots.append(table)
        method = dice.choice(["LIST", "RANGE", "HASH"])
        clause = f" PARTITION BY {method} ({by[0]})" if by else ""
        self.tables.append(f"CREATE TABLE {name} ({', '.join(columns + keys)}){clause}")
        table.rows = self._rows(dice.randint(4, 6))
        if by:
            self._partitions(table, method, by[1:], columns)
        elif kind == "inherited":
            self._children(table)
        if dice.chance(20):
            self.tables.append(f"CREATE INDEX ON {name} ({dice.choice(['r', 'k', 'r, k', 'n'])})")
        referable = [one for one in self.roots if one.key and (one is not table or dice.chance(15))]
        if referable and dice.chance(85):
            self._foreign_key(table, dice.choice(referable), nullable="r" not in by)

    def _rows(self, count: int) -> list[dict[str, int | str | None]]:
        dice = self._dice
        pairs = zip(sorted(dice.sample(STORED, count)), dice.sample(STORED, count), strict=True)
        return [
            {"id": number, "k": dice.choice(STORED), "r": dice.choice(STORED), "v": v, "n": dice.spelled(NAMES[v])}
            for number, v in pairs
        ]

    def _deferrable(self) -> str:
        return f" DEFERRABLE{self._dice.maybe(50, ' INITIALLY DEFERRED')}"

    def _bounds(self, method: str) -> list[str]:
        dice = self._dice
        if method == "HASH":
            return [f"FOR VALUES WITH (MODULUS 2, REMAINDER {remainder})" for remainder in range(2)]
        cut = dice.randint(3, 5)
        if method == "RANGE":
            bounds = [f"FOR VALUES FROM (MINVALUE) TO ({cut})", f"FOR VALUES FROM ({cut}) TO (9)"]
        else:
            values = dice.sample([*map(str, range(1, 9)), "NULL"], 9)
            bounds = [f"FOR VALUES IN ({', '.join(part)})" for part in (values[:cut], values[cut:])]
        return dice.choice([bounds, bounds, [*bounds, "DEFAULT"], [bounds[0], "DEFAULT"]])

    def _partitions(self, table: Relation, method: str, below: Sequence[str], columns: Sequence[str]) -> None:
        dice = self._dice
        bounds = self._bounds(method)
        divided = dice.randrange(len(bounds)) if below else None
        for number, bound in enumerate(bounds):
            part = Relation(f"{table.name}{number}", table.key, table.unique, table, partitioned=number == divided)
            self.relations.append(part)
            inner = dice.choice(["LIST", "RANGE", "HASH"])
            clause = f" PARTITION BY {inner} ({below[0]})" if part.partitioned else ""
            if dice.chance(30):  # its columns are in other places
                own = ", ".join(dice.sample(columns, len(columns)))
                self.tables.append(f"CREATE TABLE {part.name} (gone int, {own}){clause}")
                self.tables.append(f"ALTER TABLE {part.name} DROP gone")
                self.tables += [f"ALTER TABLE {part.name} ALTER {name} SET NOT NULL" for name in table.key]
                self.tables.append(f"ALTER TABLE {table.name} ATTACH PARTITION {part.name} {bound}")
            else:
                self.tables.append(f"CREATE TABLE {part.name} PARTITION OF {table.name} {bound}{clause}")
            if part.partitioned:
                self._partitions(part, inner, (), columns)
            elif dice.chance(15):
                self.tables.append(f"ALTER TABLE {part.name} ADD CHECK (v <> 8)")

    def _children(self, table: Relation) -> None:
        dice = self._dice
        family = [table]
        for number in range(dice.randint(1, 3)):
            above = dice.choice(family)
            child = Relation(f"{table.name}{number}", table.key if dice.chance(60) else (), above=above)
            own = [dice.maybe(50, f"x{number} int DEFAULT 0"), dice.maybe(25, "CHECK (k < 7)")]
            own.append(f"PRIMARY KEY ({', '.join(child.key)})" if child.key else "")
            self.tables.append(f"CREATE TABLE {child.name} ({', '.join(filter(None, own))}) INHERITS ({above.name})")
            child.rows = self._rows(dice.randint(1, 3))
            family.append(child)
            self.relations.append(child)

    def _foreign_key(self, table: Relation, target: Relation, *, nullable: bool) -> None:
        dice = self._dice
        target.referenced = True
        columns = ("r", "k")[: len(target.key)]
        for row in table.rows:
            if table is target:  # its own keys must stay
                row["r"] = row["id"] if len(columns) == 2 else dice.choice(target.rows)["id"]
            else:
                referred = dice.choice(target.rows)
                row.update(zip(columns, (referred[name] for name in target.key), strict=True))
        full = dice.maybe(15, " MATCH FULL")
        if nullable and not full and dice.chance(30):
            dice.choice(table.rows)["r"] = None
        deleted = dice.choice(ACTIONS)
        deleted += dice.maybe(30, " (r)") if deleted.startswith("SET") else ""
        parts = [one for one in self.relations if one.above is table and table.partitioned]
        holder = dice.choice(parts) if parts and dice.chance(15) else table
        self.features.append(
            f"ALTER TABLE {holder.name} ADD FOREIGN KEY ({', '.join(columns)}) REFERENCES {target.name}{full}"
            f" ON UPDATE {dice.choice(ACTIONS)} ON DELETE {deleted}{dice.maybe(20, self._deferrable())}"
        )

    # ---- views -----------------------------------------------------------------------------------

    def _view(self, name: str) -> None:
        dice = self._dice
        views = [one for one in self.relations if one.shows]
        below = dice.choice(views if views and dice.chance(50) else self.roots if dice.chance(70) else self.relations)
        names = {"r": "v", "v": "r"} if dice.chance(25) else {}
        view = Relation(name, below.key, tuple(names.get(one, one) for one in below.unique), shows=below)
        columns = [f"{one} AS {names[one]}" if one in names else one for one in dice.sample((*COLUMNS, "n"), 5)]
        if dice.chance(25):
            columns.insert(dice.randrange(5), "id + v AS total")
        # PostgreSQL 15 forgets the condition of a security barrier that leads to INSTEAD OF triggers.
        barrier = dice.maybe(0 if below.instead else 20, "security_barrier")
        options = [barrier, dice.maybe(40 * self.secured, "security_invoker")]
        given = f" WITH ({', '.join(filter(None, options))})" if any(options) else ""
        where = dice.maybe(75, f" WHERE {self._test(below)}")
        check = dice.choice(["", "", " WITH LOCAL CHECK OPTION", " WITH CASCADED CHECK OPTION"])
        source = f"{dice.maybe(8, 'ONLY ')}{below.name}"
        self.features.append(f"CREATE VIEW {name}{given} AS SELECT {', '.join(columns)} FROM {source}{where}{check}")
        if dice.chance(20):
            self.features.append(f"ALTER VIEW {name} ALTER {dice.choice(COLUMNS)} SET DEFAULT {dice.randint(1, 8)}")
        self.relations.append(view)
        view.instead = below.instead
        if dice.chance(25):
            view.instead = True
            self._instead(view, below)

    def _test(self, relation: Relation) -> str:
        """The condition of a view or a policy. It may read an earlier family, so that no policy leads to itself."""
        dice = self._dice
        earlier = self.roots[: self.roots.index(relation.root)]
        if earlier and dice.chance(20):
            other = dice.choice(earlier).name
            exists = f"EXISTS (SELECT FROM {other} o WHERE o.id = {relation.name}.r)"
            return dice.choice([exists, f"r IN (SELECT id FROM {other})"])
        return dice.condition()

    def _instead(self, view: Relation, below: Relation) -> None:
        dice, same = self._dice, "id = OLD.id AND k = OLD.k"
        changes = {
            "INSERT": f"INSERT INTO {below.name} (id, k, r, v, n) VALUES (NEW.id, NEW.k, NEW.r, NEW.v, NEW.n);",
            "UPDATE": f"UPDATE {below.name} SET k = NEW.k, r = NEW.r, v = NEW.v, n = NEW.n WHERE {same};",
            "DELETE": f"DELETE FROM {below.name} WHERE {same};",
        }
        for event in dice.some(EVENTS, 3):
            name = f"{view.name}_{event.lower()}"
            self._function(name, "OLD, NEW", f"{self._meddling(view, [event])} {changes[event]}")
            self.features.append(
                f"CREATE TRIGGER {name} INSTEAD OF {event} ON {view.name} FOR EACH ROW EXECUTE FUNCTION {name}()"
            )

    # ---- triggers --------------------------------------------------------------------------------

    def _function(self, name: str, told: str, work: str) -> None:
        """A trigger's function, which tells of each call in a notice."""
        self.features.append(
            f"CREATE FUNCTION {name}() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN"
            f" RAISE NOTICE '%', concat_ws(' ', TG_NAME, TG_WHEN, TG_LEVEL, TG_OP, TG_TABLE_NAME, {told});"
            f" {work.strip()} IF TG_OP = 'DELETE' THEN RETURN OLD; END IF; RETURN NEW; END $$"
        )

    def _meddling(self, on: Relation, events: Sequence[str]) -> str:
        """What a trigger does to its row: it may change it or skip it."""
        dice = self._dice
        column = dice.choice(COLUMNS)
        change = f"IF TG_OP <> 'DELETE' THEN NEW.{column} := NEW.{column} % 6 + 1; END IF;"
        # If a row that moves is not inserted, PostgreSQL 15 deletes it and leaves the rows that refer to it.
        spared = "TG_OP <> 'INSERT' AND " if on.root.partitioned and on.root.referenced else ""
        skip = f"IF {spared}coalesce(NEW.{column}, OLD.{column}) % 3 = 0 THEN RETURN NULL; END IF;"
        return dice.choice(["", skip] if events == ["DELETE"] else ["", "", change, change, skip])

    def _write(self) -> str:
        """A change that a trigger makes, unless another trigger has caused its call."""
        dice = self._dice
        table, number = dice.choice(self.roots).name, dice.choice(STORED)
        change = dice.choice(
            [
                f"UPDATE {table} SET {dice.choice(COLUMNS)} = {dice.randint(1, 8)} WHERE id = {number}",
                f"DELETE FROM {table} WHERE id = {number}",
                f"INSERT INTO {table} (id, k, r, v) VALUES ({number + 2}, {number}, 2, 7) ON CONFLICT DO NOTHING",
            ]
        )
        return f"IF pg_trigger_depth() = 1 THEN {change}; END IF;"

    def _trigger(self, number: int) -> None:
        dice = self._dice
        on = dice.choice(self.roots if dice.chance(55) else self.relations)
        name = f"{dice.choice('Ptt')}{number}"  # foreign keys take their turn between P and t
        timing, row = dice.choice(["BEFORE", "AFTER"]), not on.shows and dice.chance(65)
        events, told, clauses = dice.some(EVENTS, 3), "OLD, NEW, OLD IS DISTINCT FROM NEW, OLD.n = NEW.n", ""
        if timing == "AFTER" and not on.shows and not (row and (on.partitioned or on.above)) and dice.chance(35):
            events = events[:1]
            ages = {"INSERT": ["NEW"], "UPDATE": ["OLD", "NEW"], "DELETE": ["OLD"]}[events[0]]
            clauses = " REFERENCING" + "".join(f" {age} TABLE {age}_rows" for age in ages)
            # PostgreSQL 15 captures a row before its generated column is computed, if the partition has another layout.
            shown = "(id, k, r, v)" if on.partitioned else "t"
            told += "".join(f", ARRAY(SELECT {shown}::text FROM {age}_rows t ORDER BY 1)" for age in ages)
            told += f", (SELECT (count(DISTINCT n), lower(max(n))) FROM {ages[-1]}_rows)"
        if dice.chance(15):
            told += f", '{SEES}', (SELECT (count(*), sum(v)) FROM {dice.choice(self.roots).name})"
        work = self._meddling(on, events) if row and timing == "BEFORE" else ""
        write = dice.maybe(12, self._write())
        self._function(f"f{number}", told, f"{write} {work}")
        of = "" if clauses else dice.maybe(25, f" OF {', '.join(dice.some(COLUMNS, 2))}")
        listed = " OR ".join(event + of * (event == "UPDATE") for event in events)
        if not (row or clauses or on.shows):
            # PostgreSQL 15 fails with XX001 at the deferred check of a row that was written just before TRUNCATE.
            listed += dice.maybe(0 if write else 30, " OR TRUNCATE")
        constraint = row and timing == "AFTER" and not clauses and dice.chance(20)
        ages = [age for age, without in (("OLD.", "INSERT"), ("NEW.", "DELETE")) if without not in events]
        when = f" WHEN ({dice.condition(dice.choice(ages))})" if row and ages and dice.chance(30) else ""
        if row and len(ages) == 2 and dice.chance(30):
            when = " WHEN (OLD.n IS DISTINCT FROM NEW.n)"
        self.features.append(
            f'CREATE {"CONSTRAINT " * constraint}TRIGGER "{name}" {timing} {listed} ON {on.name}'
            f"{self._deferrable() if constraint else clauses} FOR EACH {'ROW' if row else 'STATEMENT'}{when}"
            f" EXECUTE FUNCTION f{number}()"
        )

    # ---- policies --------------------------------------------------------------------------------

    def _policies(self) -> None:
        dice = self._dice
        self.features.append(f"GRANT ALL ON {', '.join(one.name for one in self.relations)} TO {', '.join(ROLES)}")
        self.features += [f"ALTER TABLE {one.name} OWNER TO keeper" for one in self.relations if dice.chance(40)]
        for table in self.relations:
            if table.shows or not dice.chance(20 if table.above else 75):
                continue
            force = dice.maybe(30, ", FORCE ROW LEVEL SECURITY")
            self.features.append(f"ALTER TABLE {table.name} ENABLE ROW LEVEL SECURITY{force}")
            commands = ["ALL"] if dice.chance(50) else dice.sample(["SELECT", *EVENTS], dice.choice([3, 4, 4]))
            more = [dice.choice(["ALL", "SELECT", *EVENTS]) for _ in range(dice.randint(0, 2))]
            for number, command in enumerate(commands + more):
                kind = dice.maybe(60, " AS RESTRICTIVE") if number >= len(commands) else ""
                role = dice.maybe(10, f" TO {dice.choice(ROLES)}")
                using = "" if command == "INSERT" else f" USING ({self._test(table)})"
                checked = command == "INSERT" or (command in ("ALL", "UPDATE") and dice.chance(50))
                check = f" WITH CHECK ({self._test(table)})" if checked else ""
                self.features.append(f"CREATE POLICY p{number} ON {table.name}{kind} FOR {command}{role}{using}{check}")
