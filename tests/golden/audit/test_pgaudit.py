"""Each statement gets the lines that pgaudit 1.7 gives it. The script omits the differences of docs/guides/audit.md.

To record them again, name an empty database of a PostgreSQL 15 that preloads pgaudit:

    python -m tests.golden.audit.test_pgaudit "host=... dbname=scratch"
"""

from __future__ import annotations

import asyncio
import csv
import json
import sys
from pathlib import Path

import psycopg

SCRIPT = Path(__file__).with_name("statements.sql")
RECORDED = SCRIPT.with_suffix(".jsonl")


def played(dsn):
    notices, found = [], []
    options = "-c pgaudit.log_client=on -c pgaudit.log_level=notice"
    with psycopg.connect(dsn, autocommit=True, options=options) as connection:
        connection.add_notice_handler(lambda notice: notices.append(notice.message_primary))
        for sql in SCRIPT.read_text().splitlines():
            if sql.startswith("COPY"):
                with connection.cursor().copy(sql) as rows:
                    list(rows)
            else:
                connection.execute(sql)
            lines = csv.reader(text.removeprefix("AUDIT: ") for text in notices if text.startswith("AUDIT: "))
            if not sql.startswith("SET pgaudit.log ="):
                found.append({"sql": sql, "lines": sorted(compared(*line) for line in lines if line[4] != "???")})
            notices.clear()
    return found


def compared(audit_type, _statement, substatement, audit_class, command, object_type, name, *_texts):
    return [substatement, audit_type, audit_class, command, name and object_type, name]


async def test_statements_get_the_lines_of_pgaudit(node):
    ours = await asyncio.to_thread(played, f"host=127.0.0.1 port={node.address[1]} user=shardforge")
    theirs = map(json.loads, RECORDED.read_text().splitlines())
    for own, recorded in zip(ours, theirs, strict=True):
        assert own["lines"] == recorded["lines"], own


if __name__ == "__main__":
    RECORDED.write_text("".join(json.dumps(one) + "\n" for one in played(sys.argv[1])))
