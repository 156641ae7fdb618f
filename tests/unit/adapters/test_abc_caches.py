"""Type checks stay correct in a node's process, whenever a thread switch interrupts an import."""

import subprocess
import sys

PROGRAM = """
import abc, sys
from collections.abc import Mapping

import shardforge

with shardforge.connect():
    pass
assert "pyarrow" not in sys.modules
initialize = abc._abc_init


def interrupted(new_class):
    if Mapping in new_class.__bases__:
        Mapping._abc_caches_clear()  # as any `register` call invalidates the negative cache
        print(new_class.__name__, isinstance((), Mapping))
    initialize(new_class)


abc._abc_init = interrupted
import pyarrow


class Collecting(type):
    def __new__(metaclass, name, bases, namespace):
        assert "_abc_impl" not in namespace
        return super().__new__(metaclass, name, bases, namespace)


class Both(abc.ABCMeta, Collecting): ...


class Model(metaclass=Both): ...


abc.ABCMeta("Derived", (Model,), {})
"""


def test_a_tuple_is_no_mapping_while_pyarrow_is_imported() -> None:
    done = subprocess.run([sys.executable, "-c", PROGRAM], capture_output=True, text=True, check=False, timeout=120)
    assert done.returncode == 0, done.stderr
    assert "MapScalar False" in done.stdout
    assert "True" not in done.stdout
