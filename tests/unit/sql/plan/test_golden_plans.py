"""Plans before and after each rule, and without and with each path: `tests/golden/plans/NAME.txt`.

A file has queries, each followed by both plans. `RECORD=1 make unit T=tests/unit/sql/plan/test_golden_plans.py` writes
the plans anew: read the difference before you commit it.
"""

from __future__ import annotations

import os
import re
from pathlib import Path

from shardforge.sql.plan import SWITCHES
from shardforge.sql.session.session import Session
from tests.inprocess import run, run_script, running_node, session_of

FOLDER = Path(__file__).parents[3] / "golden" / "plans"


async def shown(session: Session, query: str, off: str) -> tuple[str, list[str]]:
    await run(session, f"SET shardforge.planner_off = '{off}'")
    explained = await run(session, f"EXPLAIN (COSTS OFF) {query}")
    lines = [line for (line,) in explained if not line.startswith(("Columnar", "Fast Path"))]
    rows = [repr(row) for row in await run(session, query)]
    text = re.sub(r"(after|up to) \d+ rows", r"\1 N rows", "\n".join(lines))
    return text, rows if re.search(r"ORDER BY [^()]*$", query) else sorted(rows)


async def test_each_rule_and_path_changes_its_plans_and_no_answer() -> None:
    assert {file.stem for file in FOLDER.glob("*.txt")} == SWITCHES
    async with running_node() as node:
        session = session_of(node)
        await run_script(session, (FOLDER / "schema.sql").read_text())
        for name in sorted(SWITCHES):
            file, blocks = FOLDER / f"{name}.txt", []
            for query in re.findall(r"(?m)^> (.*)", file.read_text()):
                (before, rows_before), (after, rows) = (
                    await shown(session, query, name),
                    await shown(session, query, ""),
                )
                assert before != after, f"{name} does nothing for {query}"
                assert rows == rows_before, query
                blocks.append(f"> {query}\n\n-- before\n{before}\n\n-- after\n{after}\n")
            if os.environ.get("RECORD"):
                file.write_text("\n".join(blocks))
            assert file.read_text() == "\n".join(blocks), name
