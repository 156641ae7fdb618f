"""A shortcut is taken only for the features of tables that it names."""

from __future__ import annotations

import pytest

from shardforge.sql.catalog.descriptors import Column, Table
from shardforge.sql.catalog.indexes import Index
from shardforge.sql.execute.fastpath import shortcuts
from shardforge.sql.execute.fastpath.features import NO_FEATURES, Feature, features_of_table
from tests.inprocess import run, run_script

SHORTCUTS = {name: one for name, one in vars(shortcuts).items() if isinstance(one, shortcuts.Shortcut)}
FEATURES = {
    Table: "columns indexes checks foreign_keys referenced_by query triggers partitioning bound row_security rules",
    Column: "type_oid generated domain dropped",
    Index: "columns predicate state method deferrable exclusion",
}
"""The fields that `features.py` reads."""
HARMLESS = {
    Table: "id name schema_id sharding layouts owner version comment column_comments type_oid array_type_oid"
    " temporary_session epoch storage_id options constraint_comments row_estimate foreign_keys_off populated on_commit"
    " unlogged replica_identity acl column_acls partitions forces_row_security policies inheritance of_type"
    " truncated_epoch written_epoch readable_from text_order letters implied_comments replicated column_storage",
    Column: "id name typmod not_null default identity hidden missing collation virtual not_null_constraint semantics",
    Index: "id name number unique primary constraint constraint_oid include options comment initially_deferred"
    " declared_primary nulls_not_distinct parent replica_identity clustered computed_by scattered"
    " semantics is_twin extended",
}
"""The fields that all shortcuts heed, or that matter only together with one of the features."""


@pytest.mark.parametrize("descriptor", FEATURES)
def test_somebody_has_decided_whether_each_field_is_a_feature(descriptor):
    assert set(descriptor.__struct_fields__) == set(f"{FEATURES[descriptor]} {HARMLESS[descriptor]}".split())


@pytest.mark.parametrize("name", SHORTCUTS)
def test_a_shortcut_is_refused_for_a_feature_that_it_does_not_name_and_when_it_is_off(name: str):
    shortcut = SHORTCUTS[name]
    assert shortcut.allows(NO_FEATURES, fast_paths=True)
    assert not shortcut.allows(NO_FEATURES, fast_paths=False)
    assert not shortcut.allows(shortcut.supported | Feature.VIEW, fast_paths=True)


TRIGGER = "CREATE TRIGGER g {} ON t FOR EACH {} EXECUTE FUNCTION f()"
DEFINITIONS = {
    "CREATE INDEX ON t (v)": NO_FEATURES,
    "ALTER TABLE t ADD CHECK (v > 0)": Feature.CHECK,
    "CREATE DOMAIN d int; ALTER TABLE t ADD w d": Feature.DOMAIN,
    "CREATE TYPE c AS (a int); ALTER TABLE t ADD w c": Feature.COMPOSITE_COLUMN,
    "ALTER TABLE t ADD w int GENERATED ALWAYS AS (v) STORED": Feature.GENERATED_COLUMN,
    "CREATE INDEX ON t (v) WHERE v > 0": Feature.COMPUTED_INDEX,
    "ALTER TABLE t ADD w int[]; CREATE INDEX ON t USING gin (w)": Feature.INVERTED_INDEX,
    "ALTER TABLE t ADD UNIQUE (v) DEFERRABLE": Feature.GUARDED_INDEX | Feature.COMPUTED_INDEX,
    "ALTER TABLE t ADD FOREIGN KEY (v) REFERENCES other": Feature.FOREIGN_KEY,
    "ALTER TABLE t ADD FOREIGN KEY (v) REFERENCES other DEFERRABLE": Feature.FOREIGN_KEY | Feature.LATE_FOREIGN_KEY,
    "ALTER TABLE other ADD FOREIGN KEY (id) REFERENCES t": Feature.REFERENCED,
    TRIGGER.format("AFTER INSERT", "ROW"): Feature.ROW_TRIGGER,
    TRIGGER.format("BEFORE INSERT", "ROW"): Feature.ROW_TRIGGER | Feature.BEFORE_INSERT_TRIGGER,
    TRIGGER.format("BEFORE INSERT", "STATEMENT"): Feature.STATEMENT_TRIGGER,
    TRIGGER.format("AFTER UPDATE", "ROW") + "; ALTER TABLE t ENABLE REPLICA TRIGGER g": Feature.IDLE_TRIGGER,
    "CREATE RULE r AS ON DELETE TO t DO NOTHING": Feature.RULE,
    "ALTER TABLE t ENABLE ROW LEVEL SECURITY": Feature.ROW_SECURITY,
}


async def test_each_definition_gives_its_feature(session):
    await run_script(session, "CREATE TABLE t (id int PRIMARY KEY, v int); CREATE TABLE other (id int PRIMARY KEY)")
    await run(session, "CREATE FUNCTION f() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NEW; END'")
    for definition, expected in DEFINITIONS.items():
        await run_script(session, f"BEGIN; {definition}")
        [table] = [one for one in session.catalog.tables() if one.name == "t"]
        assert features_of_table(table) == expected, definition
        await run(session, "ROLLBACK")
