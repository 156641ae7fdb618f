"""Ispell and Hunspell dictionaries. PostgreSQL 15 gave the recorded answers with the files that lie beside them."""

from __future__ import annotations

import json
import shutil
from pathlib import Path

from shardforge.sql.functions.textsearch.ispell import Spelling
from tests.inprocess import failure, on_disk, run_text, running_node, session_of
from tests.paths import ROOT

GOLDEN = ROOT / "tests" / "golden" / "ispell"


async def test_words_have_the_stems_that_postgresql_finds(tmp_path: Path) -> None:
    async with running_node(on_disk(tmp_path)) as node:
        shutil.copytree(GOLDEN, tmp_path / "tsearch_data")
        session = session_of(node)
        for wanted in map(json.loads, (GOLDEN / "answers.jsonl").read_text().splitlines()):
            if "error" in wanted:
                assert (await failure(session, wanted["sql"])).sqlstate == wanted["error"][0]
            else:
                assert (await run_text(session, wanted["sql"]))[0] == wanted["rows"], wanted["sql"]


def test_a_word_with_countless_cuts_gets_only_some() -> None:
    assert 0 < len(Spelling("a/C\naa/C\naaa/C", "COMPOUNDFLAG C").readings("a" * 100)) <= 256
