"""Tables whose hidden rows are traps, with random policies and barrier views over them.

The role sees the tenants 1 and 3. In all other rows `body` is no number, `d` is zero, and `list` is longer than `unit`.
"""

from __future__ import annotations

from tests.combinations.schemas import Dice

ROLE = "restricted"
MARK = "HIDDEN"
_STORED = "id, tenant, k, d, body, list, unit, spot, v"
_SHOWN = f"{_STORED}, body::int AS n"
_MINE = "SELECT tenant FROM members WHERE name = current_user"

CONDITIONS = (
    "t.tenant IN (1, 3)",
    "t.tenant % 2 = 1",
    "t.tenant = ANY (current_setting('app.tenants')::int[])",
    "is_mine(t.tenant)",
    "is_odd(t.tenant)",
    f"t.tenant IN ({_MINE})",
    f"t.tenant IN ({_MINE}) AND t.k >= 0",
    f"t.tenant = ANY (ARRAY({_MINE}))",
    f"t.tenant = 1 OR t.tenant IN ({_MINE})",
    f"t.tenant IN (3, ({_MINE} ORDER BY 1 LIMIT 1))",
    "t.tenant NOT IN (SELECT id FROM tenants WHERE NOT open)",
    "EXISTS (SELECT FROM members m WHERE m.tenant = t.tenant AND m.name = current_user)",
    "EXISTS (SELECT FROM members m JOIN tenants o ON o.id = m.tenant WHERE o.open AND o.id + 0 = t.tenant)",
    "t.tenant = 3 OR EXISTS (SELECT FROM tenants o WHERE o.open AND o.id + 0 = t.tenant)",
    "t.tenant IS NOT NULL AND NOT EXISTS (SELECT FROM tenants o WHERE o.id = t.tenant AND NOT o.open)",
    "(SELECT o.open FROM tenants o WHERE o.id = t.tenant)",
)
"""Each lets the same rows of `t` pass."""

_UPDATABLE = (
    "SELECT {shown} FROM bare t WHERE {mine}",
    "SELECT * FROM filtered",
    "SELECT {shown} FROM unfiltered t WHERE {mine}",
    "SELECT * FROM notes t WHERE {other}",
)
_VIEWS = (
    *_UPDATABLE,
    "SELECT {shown} FROM bare t JOIN (SELECT tenant FROM members WHERE name = current_user) m USING (tenant)",
    "SELECT {shown} FROM bare t LEFT JOIN (SELECT id AS o, open FROM tenants) o ON o = tenant WHERE open IS NOT FALSE"
    " AND tenant > 0",
    "SELECT {shown} FROM bare t, LATERAL (SELECT FROM tenants o WHERE o.id = t.tenant AND open LIMIT 1) o",
    "SELECT {shown} FROM bare t WHERE ({mine}) AND k < 4"
    " UNION ALL SELECT {shown} FROM bare t WHERE ({other}) AND k > 3",
    "SELECT {shown} FROM (SELECT * FROM bare WHERE k < 4 UNION ALL SELECT * FROM bare WHERE k > 3) t WHERE {mine}",
    "SELECT {shown} FROM bare"
    " WHERE id IN (SELECT id FROM bare EXCEPT SELECT id FROM bare t WHERE ({mine}) IS NOT TRUE)",
    "SELECT {shown} FROM bare t WHERE {mine} GROUP BY id, k",
    "SELECT min(id) AS id, tenant, k, d, body, min(list) AS list, min(unit) AS unit,"
    " point(k, d) AS spot, NULL::vector AS v, body::int AS n"
    " FROM bare t GROUP BY tenant, k, d, body HAVING min(tenant) IN (1, 3)",
    "SELECT {shown} FROM (SELECT DISTINCT ON (id) * FROM bare ORDER BY id) t WHERE {mine}",
    "SELECT {shown} FROM (SELECT *, rank() OVER (ORDER BY tenant % 2 = 1 IS NOT TRUE) FROM bare) t WHERE rank = 1",
    "SELECT {shown} FROM bare t ORDER BY tenant % 2 = 1 IS NOT TRUE, id LIMIT 10",
    "SELECT {shown} FROM bare t WHERE {mine} ORDER BY body::int, id",
    "WITH w AS {kept} (SELECT * FROM bare) SELECT {shown} FROM w t WHERE {mine}",
    "SELECT * FROM changed t WHERE {other}",
    "SELECT t.* FROM changed t JOIN notes USING (id)",
)
_INDEXES = ("(k)", "(tenant, k)", "(d, id)", "(body)", "(lower(body))", "(k) WHERE d < 3", "USING gist (spot)")
TARGETS = ("notes", "changed")
SOURCES = (*TARGETS, "notes", "one", "two", "plain", "notes_of()")
"""What the role reads. All have the same columns."""


def definition(number: int) -> list[str]:
    """The statements that make the schema with this number."""
    dice = Dice(f"barriers {number}")

    def view(name: str, forms: tuple[str, ...]) -> str:
        mine, other = dice.choice(CONDITIONS), dice.choice(CONDITIONS)
        query = dice.choice(forms).format(shown=_SHOWN, mine=mine, other=other, kept=dice.maybe(50, "MATERIALIZED"))
        return f"CREATE VIEW {name} WITH (security_barrier) AS {query}"

    rows = dice.choice((40, 40, 200, 1200))
    return [
        "CREATE TABLE tenants (id int PRIMARY KEY, open bool)",
        "INSERT INTO tenants SELECT i, i % 2 = 1 FROM generate_series(1, 4) i",
        "CREATE TABLE members (name name, tenant int, PRIMARY KEY (name, tenant))",
        f"INSERT INTO members VALUES ('{ROLE}', 1), ('{ROLE}', 3), ('other', 2), ('other', 4)",
        *["CREATE POLICY own ON members USING (name = current_user)", "ALTER TABLE members ENABLE ROW LEVEL SECURITY"]
        * dice.chance(30),
        "CREATE FUNCTION is_mine(int) RETURNS bool LANGUAGE plpgsql STABLE AS 'BEGIN RETURN $1 IN (1, 3); END'",
        "CREATE FUNCTION is_odd(int) RETURNS bool LANGUAGE sql IMMUTABLE AS 'SELECT $1 % 2 = 1'",
        "CREATE TABLE mine (id int PRIMARY KEY, k int, body text)",
        "INSERT INTO mine SELECT i, i % 7, i FROM generate_series(1, 12) i",
        *_table(dice, "bare", rows, ""),
        *_table(dice, "notes", rows, ", n int GENERATED ALWAYS AS (body::int) VIRTUAL"),
        "ALTER TABLE notes ENABLE ROW LEVEL SECURITY",
        *_policies(dice),
        f"CREATE VIEW filtered AS SELECT {_SHOWN} FROM bare t WHERE {dice.choice(CONDITIONS)}",
        "CREATE VIEW unfiltered AS SELECT * FROM bare",
        view("changed", _UPDATABLE),
        view("one", _VIEWS),
        view("two", _VIEWS),
        "CREATE VIEW plain WITH (security_invoker) AS SELECT * FROM notes WHERE k < 6",
        "CREATE FUNCTION notes_of() RETURNS SETOF notes LANGUAGE sql STABLE AS 'SELECT * FROM notes'",
        f"GRANT ALL ON tenants, members, mine, notes, changed, one, two, plain TO {ROLE}",
        *["ANALYZE"] * dice.chance(70),
    ]


def _policies(dice: Dice) -> list[str]:
    mine, other = (dice.choice(CONDITIONS).replace("t.tenant", "notes.tenant").replace("t.k", "k") for _ in range(2))
    if dice.chance(75):
        return [f"CREATE POLICY own ON notes USING ({mine})"]
    first = dice.choice(("true", "k >= 0", other))
    return [f"CREATE POLICY wide ON notes USING ({first})", f"CREATE POLICY own ON notes AS RESTRICTIVE USING ({mine})"]


def _table(dice: Dice, name: str, rows: int, more: str) -> list[str]:
    columns = "id int PRIMARY KEY, tenant int, k int, d int, body text, list int[], unit int[], spot point, v vector(2)"
    layout = dice.choice(("plain", "plain", "partitioned", "inherited" if more else "plain"))
    statements = [f"CREATE TABLE {name} ({columns}{more}){' PARTITION BY RANGE (id)' * (layout == 'partitioned')}"]
    if layout == "partitioned":
        statements += [
            f"CREATE TABLE {name}_1 PARTITION OF {name} FOR VALUES FROM (MINVALUE) TO ({rows // 2})",
            f"CREATE TABLE {name}_2 PARTITION OF {name} DEFAULT",
        ]
    values = (
        "SELECT i, nullif(i % 5, 0), i % 7, CASE WHEN seen THEN 1 + i % 4 ELSE 0 END,"
        f" CASE WHEN seen THEN (i % 30)::text ELSE '{MARK} ' || i END,"
        " CASE WHEN seen THEN ARRAY[i] ELSE ARRAY[i, i] END,"
        " ARRAY[1], point(i, i % 9), ARRAY[i, 1]::vector"
        " FROM generate_series({}, {}) i, LATERAL (SELECT i % 5 IN (1, 3)) s (seen)"
    )
    statements.append(f"INSERT INTO {name} ({_STORED}) {values.format(1, rows)}")
    if layout == "inherited":
        statements.append(f"CREATE TABLE {name}_child () INHERITS ({name})")
        statements.append(f"INSERT INTO {name}_child ({_STORED}) {values.format(rows + 1, rows + 10)}")
    statements += [f"CREATE INDEX ON {name} {index}" for index in _INDEXES if dice.chance(40)]
    return statements + [f"CREATE INDEX ON {name} USING hnsw (v vector_l2_ops)"] * dice.chance(20)
