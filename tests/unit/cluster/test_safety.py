"""Which machines have caught up, and which ones the cluster can spare."""

from __future__ import annotations

import pytest

from shardforge.cluster.members import DRAINING, Member
from shardforge.cluster.safety import Outlook
from shardforge.cluster.status import NodeStatus, ShardStatus, document
from shardforge.raft.messages import ConfState
from shardforge.shard.state.descriptor import Span


def machines(*numbers):
    return [Member(number, f"host{number}:5432") for number in numbers]


def status(members, voters=(1, 2, 3), learners=(), *, down=(), applied=100, match=(), leader=1, controller=1):
    nodes = [NodeStatus(one, one.id not in down, False, 0, 0, 0.0, 0.0) for one in members]
    acknowledged = {node: applied for node in (*voters, *learners) if node != leader} | dict(match)
    group = ConfState(voters=voters, learners=learners)
    shard = ShardStatus(1, Span(b"", b""), leader, 1, applied, applied, group, acknowledged, 0)
    return document("test", "id", controller, nodes, [shard], 3, [])


def steady(*arguments, **how):
    found = status(*arguments, **how)
    return Outlook(found, found)


def test_a_machine_that_is_down_holds_back_a_stop_and_makes_no_other_unready():
    outlook = steady(machines(1, 2, 3), down={3})
    assert (outlook.why_not_caught_up(1), outlook.why_not_caught_up(2)) == ("", "")
    assert outlook.why_needed(2, ()) == "node 3 does not answer"


def test_an_empty_disk_is_waited_for_until_the_id_that_it_replaces_is_gone():
    members = [*machines(1, 2, 4), Member(3, "host4:5432", DRAINING)]
    copying = steady(members, learners=(4,), down={3})
    assert "node 3, which this node replaces" in copying.why_not_caught_up(4)
    assert (copying.why_not_caught_up(2), copying.why_needed(4, ())) == ("", "")
    assert copying.why_needed(2, ())
    assert steady(members, (1, 2, 3, 4), down={3}).why_not_caught_up(4)
    done = steady(machines(1, 2, 4), (1, 2, 4))
    assert (done.why_not_caught_up(4), done.why_needed(2, ())) == ("", "")


def test_a_new_cluster_waits_for_its_voters_and_a_fourth_machine_does_not():
    founding = steady(machines(1, 2, 3), (1,), (2,))
    assert [bool(founding.why_not_caught_up(number)) for number in (1, 2, 3)] == [False, True, True]
    assert "fewer than 3 voters" in founding.why_needed(1, ())
    assert steady(machines(1, 2, 3, 4), learners=(4,)).why_not_caught_up(4) == ""
    assert steady(machines(1), (1,)).why_needed(1, ()) == ""


def test_a_follower_that_keeps_up_under_load_has_caught_up():
    members = machines(1, 2, 3)
    outlook = Outlook(status(members), status(members, applied=900, match={2: 100, 3: 99}))
    assert (outlook.why_not_caught_up(2), outlook.why_needed(3, ())) == ("", "")
    assert outlook.why_not_caught_up(3) == outlook.why_needed(2, ()) == "shard 1, node 3: it has not caught up"


def test_a_machine_answers_for_all_its_processes():
    members = [*machines(1, 2, 3), Member(4, "host3:5433", machine=3)]
    assert steady(members, (1, 2, 4), down={4}).why_not_caught_up(3) == "node 4 does not answer"
    assert steady(members, (1, 2, 4)).why_needed(2, {3}) == "node 4 is about to stop"


def test_a_shard_without_its_majority_leaves_its_last_voter_ready_but_an_election_does_not():
    members = machines(1, 2, 3, 4, 5)
    assert steady(members, leader=None, down={2, 3}).why_not_caught_up(1) == ""
    assert steady(members, leader=None).why_not_caught_up(1) == "shard 1 has no leader"


def test_nothing_is_promised_without_a_controller_that_has_heard_the_machine():
    members = machines(1, 2, 3, 4)
    for outlook in (steady(members, controller=None), steady(members, down={4})):
        assert outlook.why_not_caught_up(4)
        assert outlook.why_needed(4, ())


@pytest.mark.parametrize(("voters", "outgoing"), [((1, 2), []), ((1, 2, 3), [1, 2]), ((1, 2, 3), [1])])
def test_a_voter_stays_if_the_others_are_no_majority(voters, outgoing):
    found = status(machines(*voters), voters)
    found["shards"][0]["voters_outgoing"] = outgoing
    assert Outlook(found, found).why_needed(1, ()) == "shard 1 has no majority without this node"


@pytest.mark.parametrize("trouble", [{"excluded": True}, {"sick": "disk"}, {"disk": "full"}])
def test_a_machine_in_trouble_may_stop_and_holds_back_those_without_it(trouble):
    found = status(machines(1, 2, 3))
    found["nodes"][2] |= trouble
    outlook = Outlook(found, found)
    assert outlook.why_needed(2, ()).startswith("node 3 ")
    assert (outlook.why_needed(3, ()), outlook.why_not_caught_up(2)) == ("", "")
    found["nodes"][1] |= trouble
    assert Outlook(found, found).why_needed(2, ()) == ""


def test_a_cut_link_holds_back_the_machine_that_joins_its_ends():
    found = status(machines(1, 2, 3)) | {"cut_links": [{"source": 2, "target": 3, "state": "probation"}]}
    outlook = Outlook(found, found)
    assert outlook.why_needed(1, ()) == "the link from node 2 to node 3 is cut"
    assert (outlook.why_needed(3, ()), outlook.why_not_caught_up(1)) == ("", "")


def test_an_excluded_machine_may_stop_unheard_once_others_lead_its_shards():
    for leader, may in ((1, True), (3, False), (None, False)):
        found = status(machines(1, 2, 3), down={3}, leader=leader)
        found["nodes"][2]["excluded"] = True
        assert (Outlook(found, found).why_needed(3, ()) == "") == may
