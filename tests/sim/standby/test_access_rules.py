"""A standby admits and audits as its primary does, unless it has rules of its own."""

from __future__ import annotations

from dataclasses import replace
from unittest.mock import patch

import pytest

from shardforge.backup.standby import access_rules, applying
from shardforge.sql.catalog.sharing.publisher import Publisher
from shardforge.versions import NEWEST
from tests.sim.mutation import mutated
from tests.sim.standby.pair import Pair, on_a_pair

RULES = "host all former all reject\nhost all all all trust"
SET_RULES = f"ALTER SYSTEM SET security.rules = '{RULES}'"


def settings(pair: Pair) -> dict[str, str]:
    return dict(pair.standby.instance.live.altered)


async def rules_arrive_before_the_rows(pair: Pair) -> None:
    await pair.run(f"{SET_RULES}; ALTER SYSTEM SET pgaudit.log = ddl; ALTER SYSTEM SET backup.keep = '9d'")
    await pair.follow()
    await pair.pass_on("CREATE TABLE t AS SELECT 1")
    for node in pair.nodes[1:]:
        assert node.session().instance.live.altered == {"security.rules": RULES, "pgaudit.log": "ddl"}, "no rules"


@pytest.mark.interpreted
def test_every_node_has_the_rules_before_the_rows_commit() -> None:
    commit, seen = Publisher.commit, []

    async def scene(pair: Pair) -> None:
        async def watched(publisher, transaction, changes):
            if changes and transaction.coordinator is not pair.first.coordinator:
                seen.extend(node.session().instance.config.security.rules for node in pair.nodes[1:])
            return await commit(publisher, transaction, changes)

        with patch.object(Publisher, "commit", watched):
            await rules_arrive_before_the_rows(pair)

    on_a_pair(scene, standbys=2)()
    assert seen == [RULES, RULES]


@on_a_pair
async def test_changes_follow_and_the_standbys_own_rules_stay(pair: Pair) -> None:
    await pair.standby.execute("ALTER SYSTEM SET pgaudit.log = 'ddl, role'")
    live = pair.standby.instance.live
    live.reload(replace(live.now, monitoring=replace(live.now.monitoring, audit_max_size=1 << 30)))
    await pair.follow()
    await pair.pass_on("ALTER SYSTEM SET pgaudit.log = ddl; ALTER SYSTEM SET monitoring.audit_max_size = '9GB'")
    await pair.pass_on(f"{SET_RULES}; ALTER SYSTEM SET pgaudit.log_relation = on")
    assert settings(pair) == {"security.rules": RULES, "pgaudit.log": "ddl, role", "pgaudit.log_relation": "on"}
    await pair.standby.execute("ALTER SYSTEM RESET pgaudit.log")
    await pair.pass_on("SELECT 1")
    assert settings(pair)["pgaudit.log"] == "ddl"
    await pair.pass_on("ALTER SYSTEM RESET pgaudit.log_relation; ALTER SYSTEM SET pgaudit.log = role")
    await pair.promote()
    assert settings(pair) == {"security.rules": RULES, "pgaudit.log": "role"}


@pytest.mark.interpreted
@on_a_pair
async def test_an_upgraded_standby_gets_rules_that_are_older_than_its_last_step(pair: Pair) -> None:
    await pair.follow()
    with patch.object(access_rules, "_SINCE", NEWEST + 1):
        await pair.pass_on(SET_RULES)
        await pair.pass_on("SELECT 1")
    assert settings(pair) == {}
    await pair.pass_on("SELECT 1")
    assert settings(pair) == {"security.rules": RULES}


@pytest.mark.mutant
def test_a_build_that_leaves_the_rules_behind_is_noticed() -> None:
    with (
        mutated(applying.Applier._commit_step, "rules if has_rules else None", "None"),
        pytest.raises(AssertionError, match="no rules"),
    ):
        on_a_pair(rules_arrive_before_the_rows)()
