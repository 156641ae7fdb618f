"""A type change that PostgreSQL makes in its catalog alone keeps the table's storage, which then reads correctly."""

from __future__ import annotations

import pytest

from shardforge.node import Node
from shardforge.sql.session.session import Session
from tests.beside_writers import described, indexes_agree, locked_reads
from tests.fixtures import session_after
from tests.inprocess import answer, run, run_each, run_text

session = session_after(
    "set timezone = 'UTC'",
    "create extension btree_gin",
    "create extension btree_gist",
    "create extension citext",
    "create domain plain as varchar(9)",
    "create domain derived as plain",
    "create domain short as text check (length(value) < 2)",
    "create domain below as short",
    "create domain required as text not null",
)
TIMES = ("2024-03-10 02:30:00.123", "1999-12-31 23:59:59", "infinity")
SCALAR = ("btree", "hash", "brin", "gin", "gist")
KEPT = {
    ("numeric(6, 2)", "numeric(18, 2)"): (("1.50", "-9999.99", "NaN"), SCALAR),
    ("numeric(6, 2)", "numeric using v::numeric(9, 2)"): (("1.50", "-3", "0"), ()),
    ("varchar(3)", "varchar(9) using v::varchar(9)"): (("a", "b  ", ""), SCALAR),
    ("varchar(3)", "text"): (("a", "b  ", ""), SCALAR),
    ("text", "varchar"): (("a", "b  ", ""), ()),
    ("char(3)", "bpchar"): (("a", "abc", ""), ()),
    ("varchar(3)[]", "varchar[]"): (("{a}", "{}", "{b,NULL}"), ("gin",)),
    ("varbit(3)", "varbit(9)"): (("1", "101", ""), ()),
    ("bit(3)", "varbit"): (("100", "101", "000"), SCALAR),
    ("timestamp(3)", "timestamp(5)"): (TIMES, ()),
    ("timestamp", "timestamp(6)"): (TIMES, ()),
    ("timestamp(3)", "timestamptz"): (TIMES, SCALAR),
    ("timestamptz", "timestamp"): (TIMES, SCALAR),
    ("time(0)", "time(3)"): (("10:00", "24:00", "00:00:01"), ()),
    ("timetz(0)", "timetz"): (("10:00+02", "11:00-05", "00:00:01+00"), ()),
    ("interval(1)", "interval(4)"): (("1.5 s", "1 year", "-3 days"), ()),
    ("interval day", "interval hour to second(0)"): (("2 days", "1 year", "-3 days"), ()),
    ("interval", "interval second(6)"): (("1.000001 s", "1 year", "-3 days"), ()),
    ("cidr", "inet"): (("10.0.0.1/32", "10.0.0.0/8", "::/0"), ("btree", "hash", "brin", "gin", "spgist")),
    ("oid", "regtype"): (("23", "25", "16"), ()),
    ("regtype", "oid"): (("23", "25", "16"), ()),
    ("varchar(3)", "derived"): (("a", "b  ", ""), ()),
    ("short", "text"): (("a", "b", ""), ()),
    ("plain", "varchar(20)"): (("a", "b", ""), ()),
}
"""(old type, new type): (three values, index methods)."""


@pytest.mark.costly
@pytest.mark.parametrize(("types", "example"), KEPT.items(), ids=[" to ".join(types) for types in KEPT])
async def test_the_storage_is_kept_and_reads_like_a_rewritten_one(
    node: Node,
    session: Session,
    types: tuple[str, str],
    example: tuple[tuple[str, ...], tuple[str, ...]],
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    (old, new), (values, methods) = types, example
    can_be_shard_key = not old.startswith("numeric") and "[" not in old
    layouts = {"t": "shard_key = 'v'" if can_be_shard_key else "sharding = 'range'", "u": "sharding = 'hash'"}
    reads = locked_reads(monkeypatch)
    for name, layout in layouts.items():
        await run_each(
            session,
            f"create table {name} (v {old} primary key, n int) with ({layout})",
            f"insert into {name} values ('{values[0]}', 0)",
            f"alter table {name} add added {old} default '{values[0]}'",
            f"insert into {name} values ('{values[1]}', 1, '{values[1]}')",
            *(f"create index on {name} using {method} (added)" for method in methods),
            f"analyze {name}",
            f"select * from {name}",
        )
    plain = new.partition(" using")[0]
    await run_each(session, f"create table copy as select v::{plain}, n, added::{plain} from t")
    await run(session, f"insert into copy values ('{values[2]}'::{old}, 2, '{values[2]}'::{old})")
    for name in layouts:
        storage = (await described(session, name)).storage_id
        reads.clear()
        await run_each(
            session,
            "begin",
            f"insert into {name} values ('{values[2]}', 2, '{values[2]}')",
            f"alter table {name} alter v type {new}, alter added type {plain}",
            "commit",
        )
        table = await described(session, name)
        assert (table.storage_id, reads) == (storage, [])
        assert {oid for layout in table.layouts for attnum, oid in layout if attnum != 2} == {table.columns[0].type_oid}
        await indexes_agree(node, session, name)
        conditions = [f"{column} = '{value}'::{plain}" for column in ("v", "added") for value in values]
        for query in ("select * from {} order by n", *(f"select * from {{}} where {c} order by n" for c in conditions)):
            found = await run_text(session, query.replace("{}", name, 1))
            assert found == await run_text(session, query.replace("{}", "copy", 1)), query
        assert await answer(session, f"insert into {name} values ('{values[0]}')") == "23505"


CONVERTED = {
    ("numeric(6, 2)", "numeric(9, 1)"): ("1.25", "1.3"),
    ("numeric(6, 2)", "numeric(9, 3)"): ("1.25", "1.250"),
    ("numeric(6, 2)", "numeric(5, 2)"): ("1000", "22003"),
    ("numeric(6, 2)", "numeric(9, 2) using v::numeric(9, 0)"): ("1.25", "1.00"),
    ("text", "varchar(2)"): ("abc", "22001"),
    ("varchar(5)", "varchar(9) using v::varchar(1)"): ("abc", "a"),
    ("char(2)", "char(4)"): ("a", "a   "),
    ("char(2)", "text"): ("a", "a"),
    ("varbit(3)", "varbit(2)"): ("101", "22001"),
    ("timestamp", "timestamp(0)"): ("2024-01-01 00:00:00.6", "2024-01-01 00:00:01"),
    ("interval", "interval(0)"): ("1.6 s", "00:00:02"),
    ("interval hour to second(0)", "interval minute"): ("61 s", "00:01:00"),
    ("interval month", "interval year"): ("13", "1 year"),
    ("inet", "cidr"): ("10.0.0.1/8", "10.0.0.0/8"),
    ("int", "oid"): ("-1", "4294967295"),
    ("text", "citext"): ("Ab", "Ab"),
    ("text", "below"): ("ab", "23514"),
    ("text[]", "short[]"): ("{ab}", "23514"),
    ("text", "required using v::required"): (None, "23502"),
}
"""(old type, new type): (value, its new text or the SQLSTATE)."""


async def test_a_change_that_may_alter_or_reject_a_value_converts_the_rows(session: Session) -> None:
    for (old, new), (value, expected) in CONVERTED.items():
        literal = "null" if value is None else f"'{value}'::{old}"
        await run_each(session, f"create table t (v {old} unique)", f"insert into t values ({literal})")
        storage = (await described(session)).storage_id
        if (sqlstate := await answer(session, f"alter table t alter v type {new}")) == []:
            assert (await run_text(session, "select v from t"))[0] == [[expected]], new
            assert (await described(session)).storage_id != storage, new
        else:
            assert sqlstate == expected, new
        await run(session, "drop table t")


async def test_timestamps_are_converted_outside_utc(session: Session) -> None:
    await run_each(
        session,
        "create table t (v timestamp)",
        "insert into t values ('2024-07-01 12:00')",
        "set timezone = 'Europe/London'",
        "alter table t alter v type timestamptz",
    )
    assert (await run_text(session, "select v from t"))[0] == [["2024-07-01 12:00:00+01"]]


async def test_expressions_that_depend_on_the_type_are_evaluated_again(node: Node, session: Session) -> None:
    await run_each(
        session,
        "create table t (indexed cidr, checked cidr check (abbrev(checked) = '10/8'))",
        "create index on t (abbrev(indexed))",
        "insert into t values ('10/8', '10/8')",
        "alter table t alter indexed type inet",
    )
    await indexes_agree(node, session)
    assert await answer(session, "alter table t alter checked type inet") == "23514"


async def test_older_rows_keep_an_object_identifier_as_their_default(session: Session) -> None:
    await run_each(
        session,
        "create table t as select 1 as n",
        "alter table t add kept regproc default 'now', add many regprocedure[] default '{abs(int)}'",
        "alter table t add one regoperator default '+(int,int)', add vector oidvector default '1 2'",
        "alter table t alter kept type regprocedure",
    )
    assert (await run_text(session, "table t"))[0] == [["1", "now()", "{abs(integer)}", "+(integer,integer)", "1 2"]]
