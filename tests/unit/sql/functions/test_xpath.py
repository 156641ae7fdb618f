"""XPath where PostgreSQL 15 has no answer to record: its errors are internal ones, and its work cannot be stopped."""

from __future__ import annotations

import asyncio
from pathlib import Path

import pytest

from shardforge.errors import QueryError
from shardforge.scheduler.yielding import run_preemptible
from shardforge.sql.functions.xml.queries import xpath
from tests.inprocess import running_node


@pytest.mark.parametrize(
    ("path", "detail"),
    [
        ("a[", "Invalid expression at character 3."),
        ("a b", "Invalid expression at character 3."),
        ("//", "Invalid expression at character 3."),
        ("sideways::a", "Invalid expression at character 11."),
        ("a/count(b)", "Invalid expression at character 9."),
        ("'open", "Invalid expression at character 1."),
        ("$x", "Undefined variable"),
        ("p:a", "Undefined namespace prefix"),
        ("document('a')", "Unregistered function"),
        ("count(1)", "Invalid type"),
        ("1 | a", "Invalid type"),
        ("concat('a')", "Invalid number of arguments"),
        ("position()", "Invalid context position"),
    ],
)
def test_a_wrong_path_is_an_error_of_the_user(path: str, detail: str) -> None:
    with pytest.raises(QueryError) as error:
        xpath(path, "<a/>")
    assert (error.value.sqlstate, error.value.detail) == ("10608", detail)


@pytest.mark.parametrize(
    ("path", "document", "sqlstate"),
    [
        ("(" * 41 + "1" + ")" * 41, "<a/>", "54001"),
        ("a" * 100_001, "<a/>", "54000"),
        ("a", "<a>" * 301 + "</a>" * 301, "2200M"),
    ],
    ids=["levels of a path", "length of a path", "levels of a document"],
)
def test_what_is_beyond_the_limits_is_refused(path: str, document: str, sqlstate: str) -> None:
    with pytest.raises(QueryError) as error:
        xpath(path, document)
    assert error.value.sqlstate == sqlstate


def test_paths_and_documents_within_the_limits_need_no_deep_stack() -> None:
    document = "<a>" * 299 + "<a/>" + "</a>" * 299
    assert list(xpath("a[" * 39 + "a" + "]" * 39, document)) == [document]
    assert list(xpath("+".join(["1"] * 5000), "<a/>")) == ["5000"]


def test_an_entity_is_never_read_from_a_file(tmp_path: Path) -> None:
    (tmp_path / "text").write_text("content")
    (tmp_path / "dtd").write_text('<!ENTITY d "declared">')
    doctype = f'<!DOCTYPE a SYSTEM "{tmp_path}/dtd" [<!ENTITY e SYSTEM "{tmp_path}/text"><!ENTITY i "inner">]>'
    assert list(xpath("/a", f"{doctype}<a>&e;&d;&i;</a>")) == ["<a>inner</a>"]


async def test_a_path_that_would_take_years_lets_timers_run_and_is_cancelled() -> None:
    path, document = "//*[" * 12 + "1" + "]" * 12, "<a>" + "<b/>" * 50 + "</a>"
    async with running_node():
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(run_preemptible(xpath, path, document), 0.05)
