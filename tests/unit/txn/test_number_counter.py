"""The counter of transactions' numbers at the ends of epochs, and after the rows of another cluster have come."""

import pytest

from shardforge.txn.numbers.counter import EPOCH, LEAP, Counter, advanced, continued


def test_no_number_has_a_special_xid() -> None:
    counter, cuts = advanced(Counter(1, next=EPOCH - 3), [5, 6], [77])
    assert [cut.number for cut in cuts] == [EPOCH - 2, EPOCH + 4]
    assert counter.unsettled == {EPOCH + 6: 77}


def test_a_cluster_s_own_backup_takes_no_numbers() -> None:
    assert continued(Counter(1, 5001), Counter(1, 4001), replaces=False) == Counter(1, 5001)


@pytest.mark.parametrize("replaces", [True, False])
@pytest.mark.parametrize("ours", [1001, 3_000_000_001, 9 * EPOCH + 77])
@pytest.mark.parametrize("theirs", [5001, 2_500_000_001, 4 * EPOCH - 3])
def test_numbers_grow_for_both_clusters_and_xids_for_one(ours: int, theirs: int, replaces: bool) -> None:
    following = continued(Counter(1, ours), Counter(2, theirs), replaces=replaces).next
    assert following >= max(ours, theirs + LEAP)
    assert following % 2
    assert (following - (theirs if replaces else ours)) % EPOCH < EPOCH // 2


def test_xids_that_are_near_grow_for_both_clusters_in_any_epoch() -> None:
    theirs = 9 * EPOCH + 5_000_001
    assert continued(Counter(1, 1005), Counter(2, theirs), replaces=False).next == theirs + LEAP
    assert continued(Counter(1, 5 * LEAP + 1), Counter(2, theirs), replaces=True).next == 9 * EPOCH + 5 * LEAP + 1


def test_a_counter_that_was_set_back_goes_on_above_its_own_backup() -> None:
    assert continued(Counter(1, 4001), Counter(1, 5001), replaces=False).next == 5001 + LEAP
