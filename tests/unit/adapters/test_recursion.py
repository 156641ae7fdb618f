"""The recursion limit comes before the end of the C stack, near which a switch of greenlets kills the process."""

import subprocess
import sys

import pytest

PROGRAM = """
import sys, threading
from shardforge.adapters import recursion

def depth(levels=0):
    try:
        return list(map(depth, [levels + 1]))[0]
    except RecursionError:
        return levels

def report():
    print(sys.getrecursionlimit() - depth())
"""
STARTS = {
    "server": "recursion.allow_deep_statements(); report()",
    "embedded": "threading.stack_size(1 << 20); recursion.allow_nested_routines()\n"
    "recursion.start_with_deep_stack(threading.Thread(target=report))",
}


@pytest.mark.parametrize("start", STARTS)
def test_calls_through_c_reach_the_recursion_limit(start):
    done = subprocess.run([sys.executable, "-c", PROGRAM + STARTS[start]], capture_output=True, text=True, check=True)
    assert int(done.stdout) < 20
