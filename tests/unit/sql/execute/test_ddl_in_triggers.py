"""Foreign keys are checked and acted on by the definitions that a statement's own triggers have left."""

from __future__ import annotations

import pytest

from tests.inprocess import answer, run, run_script, session_of

SETUP = """
    CREATE TABLE parent (id int PRIMARY KEY); INSERT INTO parent VALUES (1), (2);
    CREATE TABLE child (id int REFERENCES parent {action}); INSERT INTO child VALUES (1), (2);
    CREATE FUNCTION change() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN {ddl}; RETURN coalesce(NEW, OLD); END $$;
    CREATE TRIGGER change BEFORE {event} ON {table} FOR EACH ROW EXECUTE FUNCTION change();
"""
CASCADE = "ON DELETE CASCADE ON UPDATE CASCADE"
DELETE, UPDATE = "DELETE FROM parent WHERE id = 1", "UPDATE parent SET id = 3 WHERE id = 1"
REWRITE = "ALTER TABLE {} ADD noise float DEFAULT random()"
UNDONE = "BEGIN TRUNCATE child; RAISE 'undo'; EXCEPTION WHEN raise_exception THEN END"


@pytest.mark.parametrize(
    ("action", "table", "ddl", "statement", "outcome", "left"),
    [
        (CASCADE, "parent", "CREATE INDEX ON child (id)", DELETE, [], [2]),
        (CASCADE, "parent", "CREATE INDEX ON child (id)", UPDATE, [], [2, 3]),
        (CASCADE, "parent", REWRITE.format("child"), UPDATE, [], [2, 3]),
        (CASCADE, "parent", "ALTER TABLE child ADD CHECK (id < 3)", UPDATE, "23514", [1, 2]),
        (CASCADE, "parent", UNDONE, DELETE, [], [2]),
        ("", "parent", "TRUNCATE child", DELETE, [], []),
        ("", "parent", "TRUNCATE child; INSERT INTO child VALUES (1)", DELETE, "23503", [1, 2]),
        (
            "",
            "child",
            f"{REWRITE.format('parent')}; DELETE FROM child WHERE id = 1; {DELETE}",
            "INSERT INTO child VALUES (1)",
            "23503",
            [1, 2],
        ),
    ],
)
async def test_a_trigger_changes_the_other_table_of_a_foreign_key(node, action, table, ddl, statement, outcome, left):
    session = session_of(node)
    await run_script(session, SETUP.format(action=action, table=table, ddl=ddl, event=statement.split()[0]))
    assert await answer(session, statement) == outcome
    await run(session, "SET enable_seqscan = off")
    assert await run(session, "SELECT id FROM child WHERE id > 0 ORDER BY id") == [(one,) for one in left]
