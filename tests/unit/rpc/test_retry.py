"""Work is repeated only while that may help, with pauses that grow."""

import pytest

from shardforge.errors import DatabaseError
from shardforge.rpc.retry import Backoff, is_unanswered, retry


class Flaky:
    """Work that fails with each of some SQLSTATEs and then succeeds. It is also the clock, which notes the pauses."""

    def __init__(self, *sqlstates):
        self.sqlstates, self.pauses = list(sqlstates), []

    async def __call__(self):
        if self.sqlstates:
            raise DatabaseError("it failed", self.sqlstates.pop(0))
        return "done"

    async def sleep(self, seconds):
        self.pauses.append(seconds)


async def test_pauses_double_up_to_the_longest():
    work = Flaky("08006", "40001", "40003", "57P03")
    assert await retry(work, Backoff(1, 5), work) == "done"
    assert work.pauses == [1, 2, 4, 5]


@pytest.mark.parametrize(
    ("sqlstate", "options"),
    [
        ("42501", {}),
        ("XX001", {}),
        ("53100", {}),
        ("55000", {}),
        ("57P01", {"when": is_unanswered}),
        ("08006", {"seconds": -1}),
    ],
)
async def test_a_lasting_or_late_error_is_raised(sqlstate, options):
    work = Flaky(sqlstate)
    with pytest.raises(DatabaseError) as raised:
        await retry(work, Backoff(1, 5), work, **options)
    assert (raised.value.sqlstate, work.pauses) == (sqlstate, [])
