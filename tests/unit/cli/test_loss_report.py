"""The report of losses fails a command unless each loss is accepted, and names the options that do."""

import pytest

from shardforge.losses import SHOWN_MAX, LossError, Losses


def test_an_option_accepts_its_own_kind_and_no_other():
    losses = Losses(["owners"])
    losses.check()
    losses.add("owners", "role a is missing")
    losses.check()
    losses.add("rows", "table t lacks rows")
    losses.add("backups", "a newer backup is corrupt", "--to 12:00")
    with pytest.raises(LossError) as raised:
        losses.check("Nothing was changed.")
    assert raised.value.detail == "rows: table t lacks rows\nbackups: a newer backup is corrupt"
    assert raised.value.hint == "Nothing was changed. To accept this, add --accept rows --to 12:00"
    assert [loss.what for loss in losses.accepted] == ["role a is missing"]


def test_many_losses_of_one_kind_hide_no_other_kind():
    losses = Losses()
    for number in [*range(SHOWN_MAX + 5), 0]:
        losses.add("rows", f"row {number}")
    losses.add("owners", "role a is missing")
    with pytest.raises(LossError) as raised:
        losses.check()
    assert raised.value.detail.splitlines()[SHOWN_MAX:] == ["rows: and 5 more", "owners: role a is missing"]
