"""Databases with LC_CTYPE C, where only ASCII has letters. The expected answers are PostgreSQL 15's."""

from __future__ import annotations

from dataclasses import replace

import pytest
from msgspec.structs import replace as replace_struct

from shardforge.errors import QueryError
from shardforge.sql import pgdata
from shardforge.sql.bulk.messages import settings_of
from shardforge.sql.catalog.collations import locales_for_copy
from shardforge.sql.catalog.descriptors import Database
from shardforge.sql.functions import registry
from shardforge.sql.functions.textsearch.dictionaries import dictionaries
from shardforge.sql.functions.textsearch.words import Configuration, under_c
from shardforge.sql.pgdata import ctypes
from shardforge.sql.stored.staleness import as_restored
from shardforge.sql.types import oids
from shardforge.sql.types.registry import receive_function
from tests.inprocess import MEMORY, failure, run, run_each, running_node, session_of

SETUP = (
    "create extension pg_trgm",
    "create domain shout as text check (value = upper(value))",
    "create function big(t text) returns text immutable language plpgsql as 'begin return upper(t); end'",
    "create function small(t text) returns text immutable language sql return lower(t)",
    "create table t (w text check (w !~ '^\\w\\w\\w\\w\\w$'), u text collate \"C.utf8\", p jsonpath,"
    " g text generated always as (upper(w)) stored, v tsvector generated always as (to_tsvector('simple', w)) stored)",
    "insert into t values ('École', 'École', '$ like_regex \"^é\" flag \"i\"'), ('école', 'école', '$ == 1')",
    "create unique index on t (lower(w))",
    "create index on t using gin (w gin_trgm_ops)",
    "create view seen as select initcap(w) as w from t",
    "set enable_seqscan = off",
)
ANSWERS = {
    "upper('éa') || lower('ÉA') || initcap('éa') || big('éa') || small('ÉA')": "éAÉaéAéAÉa",
    "'É' ilike 'é' or 'É' ~* 'é' or 'é' ~ '\\w' or 'É' ilike any ('{é}')": "false",
    "regexp_replace('aéb', '\\W', '-')": "a-b",
    "'éA'::shout": "éA",
    "upper('é' collate \"C.utf8\") || big('é' collate \"C.utf8\")": "ÉÉ",
    "upper('é' collate \"default\")": "é",
    "select string_agg(upper(u) || big(u) || g, ' ' order by w) from t": "ÉCOLEÉCOLEÉCOLE ÉCOLEÉCOLEéCOLE",
    "select string_agg(w, ' ' order by w) from seen": "ÉCole éCole",
    "select w from t where lower(w) = 'école'": "école",
    "select w from t where w ilike 'ÉCOLE'": "École",
    "select w from t where v @@ to_tsquery('simple', 'ÉCOLE')": "École",
    "to_tsvector('english', 'ÉCOLES a—b €5')": "'a—b':2 'École':1 '€5':3",
    "'ÉCOLE'::text @@ 'école'::text": "false",
    "ts_headline('simple', 'École école', 'école'::tsquery)": "École <b>école</b>",
    "show_trgm('Éa')": '{"  a"," a "}',
    "select count(*) from t where w % 'cole' and w <-> 'cole' = 0 and 'cole' <<-> w = 0": "2",
    '\'"É"\'::jsonb @? \'$ ? (@ like_regex "é" flag "i")\'': "false",
    "select bool_or(jsonb_path_match('\"É\"', p)) from t": "false",
}


async def test_only_ascii_has_letters() -> None:
    async with running_node(replace(MEMORY, sql=replace(MEMORY.sql, initial_locale="C"))) as node:
        await run(session_of(node), "create database d")
        session = session_of(node, database="d")
        for sql in SETUP:
            await run(session, sql)
        assert {sql: (await run(session, f"select ({sql})::text"))[0][0] for sql in ANSWERS} == ANSWERS
        assert "t_lower_idx" in str(await run(session, "explain select w from t where lower(w) = 'école'"))
        assert (await failure(session, "insert into t values ('éCOLE')")).sqlstate == "23505"
        assert await run(session, """select json_exists('"É"', '$ ? (@ like_regex "\\\\w")')""") == [(False,)]
        for sql in (
            "create extension citext",
            "select ts_lexize('simple', 'É')",
            "select '1' @? any ('{$}'::jsonpath[])",
        ):
            assert (await failure(session, sql)).sqlstate == "0A000", sql


async def test_each_database_of_a_node_has_its_own_letters(node, session) -> None:
    for number, (options, upper, lexeme) in enumerate(
        (
            ("", "É", "'é':1"),
            ("locale 'POSIX'", "é", "'É':1"),
            ("lc_collate 'en_US.UTF-8' lc_ctype 'C'", "é", "'É':1"),
            ("locale_provider builtin builtin_locale 'C'", "é", "'é':1"),
            ("locale_provider icu icu_locale 'de' lc_ctype 'C'", "É", "'É':1"),
        )
    ):
        await run(session, f"create database d{number} {options}")
        inside = session_of(node, database=f"d{number}")
        for sql in ("create table t (w text)", "create index on t (upper(w))", "insert into t values ('é')"):
            await run(inside, sql)
        await run(inside, "set enable_seqscan = off")
        query = f"select to_tsvector('simple', 'É')::text from t where upper(w) = '{upper}'"
        assert await run(inside, query) == [(lexeme,)], options
        assert "Index Cond" in str(await run(inside, f"explain {query}")), options


async def test_stored_results_do_not_move_to_other_letters(node, session) -> None:
    await run(session, "create database c locale 'C'")
    await run(session, "create database mold")
    inside = session_of(node, database="mold")
    await run(inside, "create extension citext")
    assert (await failure(session, "create database d template mold lc_ctype 'C'")).sqlstate == "0A000"
    await run(inside, "create table t (w text check (w = upper(w)))")
    assert (await failure(session, "create database d template mold lc_ctype 'C'")).sqlstate == "22023"
    source, target = (node.instance.catalog.current(name) for name in ("mold", "c"))
    [table] = source.tables()
    with pytest.raises(QueryError, match="another LC_CTYPE"):
        as_restored(table, source.database, target.database)
    plain = replace_struct(table, checks=())
    assert as_restored(plain, source.database, target.database).letters == target.database.letters


@pytest.mark.parametrize(
    ("options", "expected"), [("(locale = 'C')", "Aé"), ('FROM "POSIX"', "Aé"), ("(locale = 'C.UTF-8')", "AÉ")]
)
async def test_a_users_collation_has_the_letters_of_its_ctype(session, options, expected) -> None:
    await run(session, f"create collation own {options}")
    await run(session, "create table t (w text collate own, u text generated always as (upper(w)) stored)")
    await run(session, "insert into t values ('aé')")
    assert await run(session, "select u, upper(w), upper('aé' collate own) from t") == [(expected,) * 3]


def test_a_copy_of_a_database_of_an_earlier_release_keeps_its_letters() -> None:
    assert locales_for_copy(Database(5, "d", ctype="POSIX")) == ("C.UTF-8", "")
    assert locales_for_copy(Database(5, "d", ctype="en_US", provider="b", locale="C")) == ("en_US", "C.UTF-8")


def test_each_function_that_finds_words_has_its_variant() -> None:
    rows = [row for row in (*pgdata.procs(), *pgdata.procs("pg_trgm")) if ctypes.FINDING_WORDS.fullmatch(row.proname)]
    variants = [pgdata.proc_by_oid(ctypes.with_ctype(row.oid, ctypes.ASCII)) for row in rows]
    assert {"ts_headline_ascii", "word_similarity_dist_op_ascii"} <= {row.proname for row in variants}
    assert [row.prosrc for row in variants if not registry.is_implemented(row)] == []


async def test_a_collate_clause_holds_below_the_checks_of_a_domain(node, session) -> None:
    await run(session, "create database c locale 'C'")
    inside, big = session_of(node, database="c"), """upper('é' collate "C.utf8") || upper('é')"""
    for sql in (
        "create domain shout as text check (value = upper(value))",
        "create type pair as (n int, w shout)",
        "prepare p (shout) as select $1::text",
        f"create function f() returns text language plpgsql as $$ declare r pair; begin r := '(1,' || {big} || ')';"
        " return r.w; end $$",
    ):
        await run(inside, sql)
    assert [await run(inside, sql) for sql in (f"execute p({big})", "select f()")] == [[("Éé",)]] * 2


def test_a_users_stop_words_have_the_letters_of_the_database() -> None:
    definition = ("simple", (("stopwords", "own"),), (("own.stop", "ÉTÉ\n"),))
    [known] = under_c(Configuration({1: dictionaries((definition,))})).values()
    assert [known.look_up(word).lexeme for word in ("ÉtÉ", "été")] == ["", "été"]


async def test_the_labels_of_ltree_have_the_letters_of_their_database(node, session) -> None:
    await run(session, "create database d template template0 locale 'C'")
    plain = session_of(node, database="d")
    for one in (session, plain):
        await run_each(one, "create extension ltree", "create table t as select 'é' as w", "select 'a.b'::ltree || 'c'")
    values = ("'é.b'::ltree", "'a.é'::lquery", "'a & é'::ltxtquery", "'{é}'::ltree[]", "w::ltree", "text2ltree(w)")
    for value in (*values, "'a'::ltree || w", "w || 'a'::ltree"):
        assert await run(session, f"select {value} from t")
        assert (await failure(plain, f"select {value} from t")).sqlstate == "42601", value
    with pytest.raises(QueryError, match="syntax error at character 3"):
        receive_function(oids.LTREE, settings_of(plain.settings, None))("\x01a.é".encode())  # as a worker of COPY
