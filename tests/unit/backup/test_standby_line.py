"""A standby follows one cluster, and a promotion never ends before its moment without an error."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from shardforge.backup.archive import Backup, Survey, id_of
from shardforge.backup.header import FORMAT
from shardforge.backup.lineage import Lineage, with_lineage
from shardforge.backup.standby.history import Doubt, continues, followed_backups
from shardforge.backup.standby.offer import Offer, hindrance
from shardforge.backup.standby.record import Record
from shardforge.backup.standby.steps import Step, next_step


def backup(after: int, until: int, cluster: str = "") -> Backup:
    base = id_of(after) if after else ""
    return Backup(FORMAT, id_of(until), after, after or until, until, base, (), "0.5.0", 0.0, cluster=cluster)


def test_a_standby_of_release_040_follows_an_upgrade_but_no_other_cluster() -> None:
    old, record = [backup(0, 10), backup(10, 20)], Record("/backups", applied=20, applied_us=20)
    upgraded = [*old, backup(20, 30, "ours")]
    assert followed_backups([*upgraded, backup(0, 40, "other")], record) == upgraded
    assert followed_backups([*old, backup(0, 30, "other"), backup(30, 40, "other")], record) == old


def test_a_promotion_has_an_error_if_the_controller_does_not_see_its_moment() -> None:
    line = [backup(0, 10), backup(10, 20)]
    survey = Survey(line, {}, [], {})

    def obstacle(to_us: int) -> str:
        record = Record("/backups", applied=20, applied_us=20, promoting=True, promote_to_us=to_us)
        return hindrance(survey, Offer(line, {}), record, can_advance=False)

    assert not obstacle(20)
    assert "has no backup up to" in obstacle(30)


def test_a_backup_that_overlaps_the_last_one_continues_it_only_in_the_same_lineage() -> None:
    last, overlapping, record = backup(10, 20), backup(10, 25), Record("/backups", applied=20, witness=20)
    assert continues(overlapping, record, [last, overlapping])
    assert not continues(overlapping, record, [overlapping])
    assert not continues(overlapping, record, [replace(last, lineage=Lineage(15)), overlapping])
    assert not continues(replace(backup(0, 30), since=10), record, [last])
    assert continues(replace(backup(0, 30), since=20), record, [])
    assert not continues(replace(backup(0, 30), since=20, lineage=Lineage(30)), record, [last])


def test_an_overlap_is_proved_by_the_manifests_that_remember_each_other() -> None:
    record = Record("/backups", applied=20, witness=20)
    last, between, stranger, newest = (
        replace(backup(after, until), overlaps=()) for after, until in ((10, 20), (20, 30), (10, 35), (10, 40))
    )
    listed = [last, between, stranger]
    proofs = [continues(replace(newest, overlaps=ends), record, listed) for ends in ((), (20,), (30,), (35,))]
    assert proofs == [False, True, True, False]


@pytest.mark.parametrize(("since", "cluster", "first"), [(10, "one", 30), (20, "recovered", 30), (20, "one", 20)])
def test_a_take_over_of_release_050_shows_by_the_backups_that_it_replaces(since: int, cluster: str, first: int) -> None:
    full = replace(backup(0, 30, cluster), since=since)
    assert with_lineage(full, [backup(0, 10, "one"), backup(10, 20, "one"), full]).first == first


def test_a_full_backup_of_release_050_that_began_during_another_backup_keeps_its_moments() -> None:
    full, scheduled = replace(backup(0, 30_000_000, "one"), since=10_000_000), backup(10_000_000, 20_000_000, "one")
    firsts = [with_lineage(full, [replace(scheduled, seconds=seconds), full]).first for seconds in (9.0, 11.0)]
    assert firsts == [full.until, full.since]


def test_a_full_backup_that_names_no_cluster_is_not_of_another_one() -> None:
    full = replace(backup(0, 30), since=20)
    assert with_lineage(full, [backup(10, 20, "one"), full]).first == 20


def test_a_damaged_backup_takes_away_its_changes_and_the_states_that_need_it() -> None:
    line = [backup(0, 10), backup(10, 20), backup(20, 30), backup(0, 40), backup(40, 50)]

    def step(applied: int, *damaged: int, landing: int = 0) -> Step | None:
        offer = Offer(line, dict.fromkeys(map(id_of, damaged), "damaged"))
        return next_step(offer, Record("/backups", applied=applied, landing=landing), 0)

    assert step(10, 20) == Step(line[4], 50, Doubt.GAP)
    assert step(10, 20, 40) is None
    assert step(20, 10) == Step(line[2], 30)
    assert step(0, landing=30) == Step(line[2], 30)
    assert step(0, 20, landing=30) == Step(line[4], 50, Doubt.GAP)
    assert step(0, 20, 40, landing=30) == Step(line[0], 10, Doubt.GAP)


def test_pruning_the_last_applied_backup_breaks_no_history() -> None:
    line, record = [backup(0, 10), replace(backup(10, 40), since=30)], Record("/backups", applied=20, witness=20)
    assert next_step(Offer(line, {}), record, 0) == Step(line[1], 40, Doubt.GAP)


def test_a_record_of_release_050_takes_no_changes_from_a_take_over_by_that_release() -> None:
    line = [backup(0, 10), backup(10, 20), replace(backup(0, 30), since=10)]
    record = Record("/backups", applied=20, applied_us=20, promoting=True)
    assert next_step(Offer(line, {}), record, 0) == Step(line[2], 30, Doubt.FORKED)
    assert next_step(Offer(line[::2], {}), record, 0) == Step(line[2], 30), "a delay has ended a step inside it"
