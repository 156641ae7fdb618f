"""The samples that a rehearsal takes from logs as people have them."""

from __future__ import annotations

import gzip
import json

import pytest

from shardforge.errors import QueryError
from shardforge.migration.rehearsal import logs, workload
from shardforge.migration.rehearsal.logs import Entry, LogReader
from shardforge.migration.rehearsal.workload import GREETING, Sample, Workload

TIME = "2026-01-02 03:04:05.678 +03"
MESSAGE, DETAIL = "execute S_1/C_2: SELECT $1,\n$2", "Parameters: $1 = '', $2 = NULL"
SAMPLE = Sample("SELECT $1,\n$2", ("", None), "ann")


def stderr(prefix):
    return f"{prefix}LOG:  {MESSAGE}".replace("\n", "\n\t") + f"\n{prefix}DETAIL:  {DETAIL}\n"


FIELDS = {"timestamp": TIME, "user": "ann", "dbname": "shop", "error_severity": "LOG"}
ENTRIES = {
    "stderr": stderr(f"{TIME} [7] ann@shop "),
    "csv": f'{TIME},"ann","shop",7,"[local]",6a.7,1,"",{TIME},3/4,0,LOG,00000,"{MESSAGE}","{DETAIL}",,,,,,,,"app"\n',
    "json": json.dumps(FIELDS | {"message": MESSAGE, "detail": DETAIL}) + "\n",
}


def entries(tmp_path, data, prefix="%m [%p] %q%u@%d "):
    (tmp_path / "log").write_bytes(data)
    return list(LogReader(prefix).entries(tmp_path / "log", lambda _: None))


def sampled(found):
    taken = Workload("shop", 3)
    for entry in found:
        taken.add(entry)
    return [(kind.calls, *kind.samples.values()) for kind in taken.kinds.values()]


def statements(*texts, session="1"):
    return [Entry(session, "ann", "shop", "", "LOG", f"statement: {text}") for text in texts]


@pytest.mark.parametrize("name", ENTRIES)
def test_a_file_may_be_packed_cut_and_have_carriage_returns(tmp_path, name):
    one = ENTRIES[name]
    data = (one[-9:] + one + one.replace("shop", "other") + one + one[: one.index("$2") + 1]).encode()
    for variant in (data, data.replace(b"\n", b"\r\n"), gzip.compress(data), gzip.compress(data)[:-8]):
        assert sampled(entries(tmp_path, variant)) == [(2, SAMPLE)]


@pytest.mark.parametrize("name", ENTRIES)
def test_an_entry_that_is_too_long_is_left_out(tmp_path, monkeypatch, name):
    monkeypatch.setattr(logs, "ENTRY_BYTES_MAX", 500)
    one = ENTRIES[name]
    assert sampled(entries(tmp_path, (one + one.replace("SELECT", "SELECT" + " " * 2000) + one).encode())) == [
        (2, SAMPLE)
    ]


def test_a_damaged_archive_is_an_error(tmp_path):
    with pytest.raises(QueryError, match="could not read"):
        entries(tmp_path, b"\x1f\x8b" + bytes(20))


@pytest.mark.parametrize(
    ("setting", "written"),
    [
        ("%t:%r:%u@%d:[%p]:", f"{TIME}:::1(5000):ann@shop:[7]:"),
        ("%n %-10u %10d %a %5p%% ", "1.234 ann              shop my app     7% "),
        ("another ", f"{TIME} [7-1] user=ann,db=shop,app=x "),
    ],
)
def test_the_prefix_tells_session_user_and_database(tmp_path, setting, written):
    [entry] = entries(tmp_path, stderr(written).encode(), setting)
    assert entry[:3] == ("7", "ann", "shop")


@pytest.mark.parametrize(
    ("setting", "written", "user"),
    [
        ("%a %u@%d ", "x boss@shop LOG:  statement: TABLE secret -- ann@shop ", ""),
        ("app=%a,user=%u,host=%h ", "app=x,user=boss,host=,user=ann,host=::1 ", "ann"),
        ("another ", "boss@shop ann@shop ", ""),
    ],
)
def test_the_name_of_an_application_cannot_choose_the_user(tmp_path, setting, written, user):
    [entry, *_] = entries(tmp_path, stderr(written).encode(), setting)
    assert entry.user == user


def test_a_message_that_any_role_can_raise_does_not_name_the_user():
    texts = ("connection authorized: user=boss database=shop", "statement: TABLE t")
    assert sampled(Entry("1", "", "", "", "LOG", text) for text in texts) == [(1, Sample("TABLE t"))]


@pytest.mark.parametrize(
    ("script", "settings"),
    [
        ("SET ROLE bob|SET TIME ZONE -7|SET statement_timeout = 0", {"role": "bob", "timezone": "-7"}),
        ("SET ROLE bob|SET a.b = 1|RESET ALL", {"role": "bob"}),
        ("SET ROLE bob|DISCARD ALL", {}),
        ("SET a.b = 1|BEGIN|SET a.b = 2|ROLLBACK", {"a.b": "1"}),
        ("BEGIN|SET a.b = 1|SAVEPOINT s|RESET a.b|ROLLBACK TO s|SET LOCAL a.b = 3|COMMIT", {"a.b": "1"}),
        ("BEGIN|SELECT set_config('a.b', 'x', true)", {"a.b": "x"}),
        ("SELECT set_config('a.b', 'x', true)", {}),
    ],
)
def test_a_sample_has_the_settings_of_its_own_session(script, settings):
    log = statements(*script.split("|")) + statements("SET a.b = 9", session="2") + statements("TABLE t")
    assert dict(sampled(log)[-1][1].settings) == settings


def test_tools_and_what_is_no_sql_are_left_out():
    assert sampled(statements(GREETING, "SELECT 1") + statements("SELECT (", "nonsense", session="2")) == []


def test_samples_and_kinds_are_bounded(monkeypatch):
    monkeypatch.setattr(workload, "KINDS_MAX", 2)
    log = statements(*(f"SELECT FROM t{n % 4} WHERE a IN ({'1, ' * n}2)" for n in range(40)))
    assert [(calls, len(samples)) for calls, *samples in sampled(log)] == [(10, 3), (10, 3)]
