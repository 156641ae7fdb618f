"""The rules by which a process takes over a node's id, each by an example."""

from __future__ import annotations

import pytest

from shardforge.cluster import claims
from shardforge.cluster.claims import Account, Claims, awaited, claim_above, floors_of, lost_commits, objection
from shardforge.errors import NetworkError
from shardforge.ids import NodeId, ShardId
from shardforge.raft.messages import ConfState
from shardforge.shard.host.floors import Floor
from shardforge.shard.transport.detours import Detours
from tests.fabric import Fabric

ME = NodeId(3)
MEMBERS = [NodeId(node) for node in range(1, 6)]


def account(*voters: int, shard: int = 0, applied: int = 5, **more: object) -> Account:
    members = ConfState(voters, learners=more.pop("learners", ()))
    return Account(ShardId(shard), members, applied, 2, (2, applied))._replace(**more)


def witness(node: int, *accounts: Account, claim: int = 0, rival: str = "", members=MEMBERS) -> claims.Testimony:
    return claims.Testimony(NodeId(node), True, claim, "b:1", rival, members, [], list(accounts))


def test_a_claim_that_was_seen_shuts_out_the_lower_ones() -> None:
    known, ended = Claims(), []
    known.on_higher = ended.append
    first, second = claim_above([0], 7), claim_above([0], 9)
    assert [known.admit(ME, claim) for claim in (0, first, first, 0, second, first)] == [1, 1, 1, 0, 1, 0]
    assert ended == [ME, ME]
    assert claim_above([first, second], 0) > second


async def test_a_superseded_process_is_not_heard_by_way_of_a_node_that_knows_nothing_of_it() -> None:
    fabric, known = Fabric(), Claims()
    one, _two, three = (Detours(node, fabric.network(node)) for node in MEMBERS[:3])
    one.admit, three.ways = known.admit, {NodeId(1): [NodeId(2), NodeId(1)]}
    one.serve("echo", lambda _sender, body: body)
    three.claim = known.known[ME] = 5
    assert await three.call(NodeId(1), "echo", b"x") == b"x"
    known.admit(ME, 6)
    with pytest.raises(NetworkError, match="has taken over as node 3"):
        await three.call(NodeId(1), "echo", b"x")


def test_a_rival_or_a_higher_claim_stops_a_process_unless_its_directory_was_restored_in_place() -> None:
    assert not objection(ME, 4, [witness(1, claim=4), witness(2)])
    assert "at a:1" in objection(ME, 4, [witness(1), witness(2, rival="a:1")], restored_at="b:1")
    assert "has taken over" in objection(ME, 4, [witness(1, claim=5)], restored_at="c:1")
    assert not objection(ME, 4, [witness(1, claim=5)], restored_at="b:1")


def test_every_voter_beside_a_node_is_awaited_and_no_other_member() -> None:
    own = [account(1, 2, 3)]
    assert awaited(ME, own, [], MEMBERS) == {1, 2, 4, 5}, "somebody has to answer"
    assert awaited(ME, own, [witness(1), witness(4), witness(5)], MEMBERS) == {2}
    assert not awaited(ME, own, [witness(1), witness(2), witness(4)], MEMBERS)
    assert not awaited(ME, [account(1, 2, 4, learners=(3,))], [witness(1)], MEMBERS, [ME]), "an observer"
    assert not awaited(ME, [account(3)], [], MEMBERS), "the only voter"


def test_silent_members_are_awaited_if_they_could_have_a_shard_with_the_original() -> None:
    own, heard = [account(1, 2, 3)], [witness(1), witness(2)]
    assert awaited(ME, own, heard, MEMBERS) == {4, 5}
    assert not awaited(ME, own, heard, MEMBERS, observers=[NodeId(5)])


def test_the_witnesses_know_the_groups_better_than_a_stale_copy() -> None:
    own, later = [account(1, 2, 3)], account(1, 3, 4, applied=9)
    first = witness(1, later, account(1, 3, 5, shard=7))
    for silent, expected in ((2, set()), (4, {4}), (5, {5})):
        assert awaited(ME, own, [first, *map(witness, {2, 4, 5} - {silent})], MEMBERS) == expected
    assert not awaited(ME, own, [witness(1, members=[NodeId(1), ME])], MEMBERS), "node 2 has left"


def test_a_floor_has_the_highest_term_and_the_best_log_of_a_voter() -> None:
    group = {"learners": (4,)}
    testimonies = [
        witness(1, account(1, 2, 3, term=4, last=(2, 30), **group), account(1, 2, 4, shard=7)),
        witness(2, account(1, 2, 3, term=3, last=(3, 8), **group), account(1, 2, 3, shard=8)),
        witness(4, account(1, 2, 3, last=(3, 9), **group)),
    ]
    assert floors_of(ME, [account(1, 2, 3)], testimonies, lambda *_: True) == {0: Floor(4, 3, 8), 8: Floor(2, 2, 5)}


def test_a_leader_that_counts_on_a_lost_entry_loses_its_term() -> None:
    testimonies = [witness(1, account(1, 2, 3, counted=(2, 5)))]
    assert floors_of(ME, [], testimonies, lambda *_: True)[ShardId(0)].term == 2
    assert floors_of(ME, [], testimonies, lambda *_: False)[ShardId(0)].term == 3


def test_only_a_sole_voter_is_refused_for_the_commits_that_it_lacks() -> None:
    ahead = [witness(1, account(3, applied=6))]
    assert "lacks commits of shard 0" in lost_commits(ME, [account(3)], ahead)
    assert not lost_commits(ME, [account(3, last=(2, 6))], ahead)
    assert not lost_commits(ME, [account(1, 2, 3)], ahead)
