"""`cluster verify` compares every key, although shards merge or change their leaders meanwhile."""

import json

import msgspec
import pytest

from shardforge.cli import comparison
from shardforge.errors import ConsensusError, DatabaseError, QueryError


class Merging:
    """A cluster in which shard 2 absorbs shard 3, at the first request about `trigger`."""

    def __init__(self, trigger: int, outcome: DatabaseError | None) -> None:
        self.shards, self.trigger, self.outcome = [1, 2, 3, 0], trigger, outcome

    def ask(self, method: str, body: bytes = b"", _seconds: float = 0) -> bytes:
        if method == "status":
            return json.dumps({"shards": [{"id": shard} for shard in self.shards]}).encode()
        shard = msgspec.msgpack.decode(body)
        if shard not in self.shards:
            raise QueryError(f"there is no shard {shard}", "42704")
        if is_struck := shard == self.trigger and 3 in self.shards:
            self.shards.remove(3)
            if self.outcome is not None:
                raise self.outcome
        return msgspec.msgpack.encode({"id": shard, "complete": not is_struck, "is_merged": 3 not in self.shards})


@pytest.fixture(autouse=True)
def without_pauses(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(comparison, "RETRY_SECONDS", 0)


@pytest.mark.parametrize("outcome", [ConsensusError("the shard has another leader now"), None])
@pytest.mark.parametrize("trigger", [2, 3])
def test_the_merged_shard_is_compared_again(trigger: int, outcome: DatabaseError | None) -> None:
    found = comparison.compare_replicas(Merging(trigger, outcome), quiet=True)
    assert [(one["id"], one["complete"]) for one in found] == [(1, True), (2, True), (0, True)]
    assert found[1]["is_merged"]


@pytest.mark.parametrize(("error", "attempts"), [(ConsensusError("no leader"), 40), (QueryError("denied", "42501"), 1)])
def test_a_lasting_error_ends_the_command(error: DatabaseError, attempts: int) -> None:
    asked = []

    class Failing(Merging):
        def ask(self, method: str, body: bytes = b"", _seconds: float = 0) -> bytes:
            if method == "status":
                return super().ask(method)
            asked.append(body)
            raise error

    with pytest.raises(type(error)):
        comparison.compare_replicas(Failing(0, None), quiet=True)
    assert len(asked) == attempts
