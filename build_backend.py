"""The build backend: Hatch's, after a step that copies the bundled libraries into `build/bundled`.

`pyproject.toml` packs that folder into every wheel, where `shardforge.bundled` finds it. The step is not a build hook,
because HATCH_BUILD_NO_HOOKS turns those off. Run this file before a direct `hatchling build`.
"""

from __future__ import annotations

import shutil
import tomllib
from importlib import metadata
from pathlib import Path
from typing import Any, Final

from hatchling import build as hatch
from hatchling.build import *  # noqa: F403  # the other entry points of a backend

BUNDLE: Final = Path("build", "bundled")
INSTALLERS_FILES: Final = {"INSTALLER", "RECORD", "REQUESTED", "direct_url.json"}
"""They describe the build's environment, and would make wheels differ from machine to machine."""


def pinned_releases() -> dict[str, str]:
    """The version of each library to bundle: the build requirements that are pinned exactly."""
    requirements = tomllib.loads(Path("pyproject.toml").read_text(encoding="utf-8"))["build-system"]["requires"]
    return dict(requirement.split("==") for requirement in requirements if "==" in requirement)


def bundle(folder: Path = BUNDLE) -> None:
    """Copy each pinned release, with its metadata and licence, from the build's environment into `folder`."""
    if folder.exists():
        shutil.rmtree(folder)
    for name, version in pinned_releases().items():
        found = next((one for one in metadata.distributions(name=name) if one.version == version), None)
        if found is None or not found.files:
            raise SystemExit(f"The build needs {name}=={version}. Install it, or build without --no-build-isolation.")
        for file in found.files:
            if file.suffix != ".pyc" and file.name not in INSTALLERS_FILES:
                (folder / file).parent.mkdir(parents=True, exist_ok=True)
                shutil.copyfile(file.locate(), folder / file)


def build_wheel(*arguments: Any, **options: Any) -> str:
    """Build a wheel, as PEP 517 defines it."""
    bundle()
    return hatch.build_wheel(*arguments, **options)


def build_editable(*arguments: Any, **options: Any) -> str:
    """Build an editable wheel, as PEP 660 defines it."""
    bundle()
    return hatch.build_editable(*arguments, **options)


if __name__ == "__main__":
    bundle()
