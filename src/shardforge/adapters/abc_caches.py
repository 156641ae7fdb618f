"""Keeps `isinstance` correct for abstract base classes while another thread imports a library.

`ABCMeta.__new__` makes a class visible as a subclass of its bases before it gives the class its own caches. Until then
the class answers from the caches of its first abstract base. pyarrow creates a class that derives from both `Sequence`
and `Mapping`, and a node imports pyarrow on a thread, on first use. If another thread checks `isinstance((), Mapping)`
at that moment, the answer is True, and `Mapping` caches it for the life of the process.

Source: CPython 3.14, Lib/abc.py and Modules/_abc.c.
"""

from __future__ import annotations

from abc import ABC, ABCMeta
from functools import cache
from typing import Any


@cache
def isolate_abc_caches() -> None:
    """Make each plain abstract class that is created from now on start with its own, empty caches."""
    create, new_caches = ABCMeta.__new__, type(vars(ABC)["_abc_impl"])

    def create_with_caches(
        metaclass: type[ABCMeta], name: str, bases: tuple[type, ...], namespace: dict[str, Any], /, **keywords: Any
    ) -> ABCMeta:
        # Another metaclass, such as pydantic's, would take the entry for a field.
        if metaclass is ABCMeta and all(type(base) in (type, ABCMeta) for base in bases):
            namespace = {**namespace, "_abc_impl": new_caches()}
        return create(metaclass, name, bases, namespace, **keywords)

    ABCMeta.__new__ = staticmethod(create_with_caches)  # type: ignore[assignment]
