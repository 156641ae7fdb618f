"""Whoever makes a call need not care which node answers it."""

from shardforge.errors import ConsensusError
from shardforge.ids import NodeId
from shardforge.rpc.calls import Calls, Method
from tests.fabric import Fabric
from tests.refusals import fails_with

ONE, TWO, THREE = NodeId(1), NodeId(2), NodeId(3)
WHO, SERVER = Method("who", str, str), Method("server", str, str)


def three_nodes(controller):
    """The calls of three nodes. `controller`: by node, the controller as far as it knows. Each answers with its id."""
    fabric = Fabric()
    nodes = {
        node: Calls(node, fabric.network(node), lambda node=node: controller.get(node)) for node in (ONE, TWO, THREE)
    }

    def answer(node):
        async def handler(text):
            return f"{text}{node}"

        return handler

    for node, calls in nodes.items():
        calls.answer(WHO, answer(node))
        calls.serve(SERVER, answer(node))
    return fabric, nodes


async def test_a_node_answers_its_own_calls_without_the_network():
    fabric, nodes = three_nodes({})
    fabric.isolate(ONE)
    assert await nodes[ONE].to(ONE, WHO, "I am ") == "I am 1"
    assert await nodes[TWO].to(THREE, WHO, "I am ") == "I am 3"


async def test_the_controller_answers_whoever_is_asked():
    _, nodes = three_nodes({ONE: TWO, TWO: THREE, THREE: THREE})  # node 1 has not heard yet that it is node 3
    assert [await nodes[node].to_controller(SERVER, "") for node in nodes] == ["3", "3", "3"]


async def test_without_a_controller_the_caller_is_told_to_try_again():
    _, nodes = three_nodes({})
    with fails_with("57P03", ConsensusError):
        await nodes[ONE].to_controller(SERVER, "")
