"""Lists the modules that each define a whole extension, and reads their catalog rows.

Such a module has the extension's `CODECS`, and registers its functions and operator classes. The file beside it, with
the suffix .tsv, has its catalog rows. Each row starts with the name of the file in this package whose format it has.
See docs/internals/operator-classes.md.
"""

from __future__ import annotations

import os
from functools import cache
from importlib.util import find_spec
from pathlib import Path
from typing import Final

EXTENSION_MODULES: Final = (*os.environ.get("TEST_SHARDFORGE_EXTENSIONS", "").split(),)
"""The full names of the modules. A test adds one through the environment, which worker processes inherit."""


@cache
def rows_of_module(module: str) -> list[tuple[str, str]]:
    """The (table, line) of each catalog row of a module. The module itself is not imported."""
    spec = find_spec(module)
    assert spec is not None, f"{module} exists"
    lines = Path(spec.origin or "").with_suffix(".tsv").read_text("utf-8").splitlines()
    return [(table, line) for table, _, line in (line.partition("\t") for line in lines)]


def module_of_types() -> dict[int, str]:
    """Map the oid of each type that a module defines, including the array types, to that module."""
    return {
        int(line.partition("\t")[0]): module
        for module in EXTENSION_MODULES
        for table, line in rows_of_module(module)
        if table == "extension_type"
    }
