"""Lists the modules that each define a whole extension, and reads their catalog rows.

Such a module has the extension's `CODECS`, and registers its functions and operator classes. The file beside it, with
the suffix .tsv, has its catalog rows. Each row starts with the name of the file in this package whose format it has.
See docs/internals/operator-classes.md.
"""

from __future__ import annotations

from functools import cache
from importlib.util import find_spec
from pathlib import Path
from typing import Final

_MODULES: Final[list[str]] = []
"""The full names of the modules."""


def register(*modules: str) -> None:
    """Add modules to this process. Raises RuntimeError once the list is in use."""
    if extension_modules.cache_info().currsize:
        raise RuntimeError("extensions must be registered before the catalog rows are first read")
    _MODULES.extend(modules)


@cache
def extension_modules() -> tuple[str, ...]:
    """The full names of all modules. The first call fixes them, because the catalog rows are cached."""
    return tuple(dict.fromkeys(_MODULES))


@cache
def module_rows() -> list[tuple[str, str, str]]:
    """The (module, table, line) of each catalog row of the modules. The modules themselves are not imported."""
    rows = []
    for module in extension_modules():
        spec = find_spec(module)
        assert spec is not None, f"{module} exists"
        lines = Path(spec.origin or "").with_suffix(".tsv").read_text("utf-8").splitlines()
        rows += [(module, table, rest) for table, _, rest in (line.partition("\t") for line in lines)]
    return rows


@cache
def module_of_oids() -> dict[int, str]:
    """Map the oid of each object that a module defines to that module. A row of pg_amop has no oid."""
    return {int(line.partition("\t")[0]): module for module, table, line in module_rows() if table != "extension_amop"}
