"""The call by which the size functions of SQL ask a shard."""

from __future__ import annotations

from collections.abc import Sequence

from shardforge.shard.calls.messages import Answer, Call
from shardforge.storage.tally import Tally


class AskTally(Call["Tallied"], frozen=True, tag=69):
    """Asks how many bytes the shard holds for some accounts (`encoding.accounts`)."""

    accounts: Sequence[bytes]


class Tallied(Answer, frozen=True, tag=169):
    """The bytes of the accounts."""

    tally: Tally
