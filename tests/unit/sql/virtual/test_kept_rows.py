"""The kept rows of catalog tables equal fresh ones, whatever DDL came before and whoever has read them."""

from __future__ import annotations

from random import Random

import pytest

from shardforge.errors import DatabaseError
from shardforge.sql.catalog.parts import Parts
from shardforge.sql.catalog.relations import Wanted
from shardforge.sql.session.session import Session
from shardforge.sql.types import oids
from shardforge.sql.virtual import virtual_tables
from tests.inprocess import run, run_script, session_of

SCHEMA = """
CREATE ROLE r0; CREATE SCHEMA s0; SET search_path = public, s0, s1;
CREATE TYPE s0.e0 AS ENUM ('l0'); CREATE DOMAIN d0 AS e0 DEFAULT 'l0' CHECK (VALUE = 'l0');
CREATE FUNCTION s0.f0(int) RETURNS int IMMUTABLE LANGUAGE sql AS 'SELECT $1';
CREATE FUNCTION fire() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NEW; END';
CREATE TABLE s0.t0 (c0 int GENERATED ALWAYS AS IDENTITY CONSTRAINT k0 PRIMARY KEY, e e0 DEFAULT 'l0', d d0);
CREATE TABLE u (i serial REFERENCES t0 CHECK (f0(i) > 0), whole t0); CREATE INDEX ON u (f0(i));
CREATE TABLE p (i int PRIMARY KEY REFERENCES t0 CHECK (i > 0)) PARTITION BY LIST (i);
CREATE TRIGGER g AFTER INSERT ON p FOR EACH ROW EXECUTE FUNCTION fire();
CREATE TABLE p0 PARTITION OF p DEFAULT; CREATE VIEW v AS SELECT * FROM t0; GRANT SELECT, UPDATE (i) ON u TO r0
"""
CHANGES = [
    *(
        f"ALTER {kind} {name}{{a}} RENAME TO {name}{{b}}"
        for kind, name in zip(
            ("TABLE", "ROLE", "SCHEMA", "TYPE", "DOMAIN", "FUNCTION", "INDEX"), "trsedfk", strict=True
        )
    ),
    "ALTER TABLE t{c} RENAME c{a} TO c{b}",
    "ALTER TYPE e{c} RENAME VALUE 'l{a}' TO 'l{b}'",
    "ALTER TABLE t{a} OWNER TO r{c}",
    "ALTER SEQUENCE t0_c0_seq INCREMENT {n}",
    "ALTER TABLE u ADD x{n} int UNIQUE",
    "ALTER DOMAIN d{a} SET NOT NULL",
    "GRANT ALL ON t{a} TO r{c}",
    "REVOKE SELECT ON u FROM r{a}",
    "COMMENT ON COLUMN u.i IS '{n}'",
    "COMMENT ON SCHEMA s{a} IS '{n}'",
    "COMMENT ON TYPE e{a} IS '{n}'",
    "CREATE TABLE p{n} PARTITION OF p FOR VALUES IN ({n})",
    "CREATE TABLE w{a} (LIKE p INCLUDING ALL); CREATE TABLE heir{n} () INHERITS (w{a})",
    "CREATE SEQUENCE q{n} OWNED BY u.i",
    "ALTER SEQUENCE u_i_seq INCREMENT {n}",
    "ALTER TABLE p DETACH PARTITION p0",
    "DROP TABLE w{a} CASCADE",
    "DROP TABLE p0",
    "INSERT INTO t{a} DEFAULT VALUES; ANALYZE t{a}",
]
LARGE = (
    *("pg_proc", "pg_collation", "pg_description", "pg_attribute", "columns", "column_udt_usage", "element_types"),
    *("collations", "usage_privileges", "udt_privileges", "column_domain_usage"),
)
"""PostgreSQL's own rows make these slow to compare, so they are compared less often."""
TWINS = ("data_type_privileges", "collation_character_set_applicability", "role_usage_grants", "role_udt_grants")
"""Each of these is made by the functions of a large one."""


def compare(session: Session, random: Random) -> None:
    context = session.virtual_context()
    snapshot = context.snapshot
    parts = Parts(snapshot.relations_by_id, snapshot.user_types.by_id, None)
    for name in Parts.__slots__:
        assert getattr(snapshot.parts, name) == getattr(parts, name), name
    for table in virtual_tables()[15].values():
        if table.find is None or table.name in TWINS or random.random() < (0.85 if table.name in LARGE else 0.3):
            continue
        fresh = list(table.rows(context))
        for relations in (None, snapshot.relations_by_id):
            kept = list(table.find(context, relations, []))
            assert same(kept, fresh), table.name
        places = [place for place, column in enumerate(table.columns) if column.type_oid in (oids.OID, oids.NAME)]
        for row in random.sample(fresh[-40:], min(len(fresh), 2)):
            place, negated = random.choice(places), random.random() < 0.2
            kept = list(table.find(context, None, [Wanted(place, frozenset({row[place]}), negated)]))
            assert same(kept, [one for one in fresh if (one[place] == row[place]) != negated]), (table.name, place)


def same(kept: list, fresh: list) -> bool:
    differing = [pair for pair in zip(kept, fresh, strict=True) if pair[0] != pair[1]]
    return sorted(repr(one) for one, _ in differing) == sorted(repr(other) for _, other in differing)


async def change(session: Session, text: str, number: int) -> None:
    """Run a change with the names that its objects have now, if they are there."""
    for a, c in ((0, 0), (1, 0), (0, 1), (1, 1)):
        await run(session, "SAVEPOINT s")
        try:
            for sql in text.format(a=a, b=1 - a, c=c, n=number).split(";"):
                await run(session, sql)
        except DatabaseError:
            await run(session, "ROLLBACK TO s")
        else:
            return


@pytest.mark.parametrize("seed", range(2))
async def test_kept_rows_equal_fresh_rows_after_random_ddl(node, seed: int) -> None:
    random = Random(seed)
    writer, other = session_of(node), session_of(node)
    await run_script(writer, SCHEMA)
    await run(writer, "BEGIN")
    for number, text in enumerate(random.sample(CHANGES, len(CHANGES)), start=2):
        await change(writer, text, number)
        compare(writer, random)
        await run(writer, random.choice(["COMMIT AND CHAIN", "ROLLBACK AND CHAIN", "ROLLBACK TO s", "SELECT"]))
        await run(other, "SELECT")
        compare(random.choice([writer, other]), random)
