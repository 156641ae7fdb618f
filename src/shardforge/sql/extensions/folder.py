"""Finds the extensions that a node can install: the built-in ones, and those in its `sql.extension_directory`.

Invariant: only files that appear in a listing of the folder are opened, so client input never determines a path.
"""

from __future__ import annotations

from functools import partial
from pathlib import Path
from typing import Final

from shardforge.config import Config
from shardforge.errors import QueryError
from shardforge.sql import pgdata
from shardforge.sql.catalog.extensions import EVERY
from shardforge.sql.extensions import built_in
from shardforge.sql.extensions.control import Control, parse_control
from shardforge.sql.extensions.package import Package, Script, check_name
from shardforge.sql.types.encodings import UTF8, decode
from shardforge.storage.side_files import read_side_file

_SUBJECT: Final = "sql.extension_directory"
_RESERVED: Final = EVERY | {pgdata.NEWER, built_in.PLPGSQL}
"""Names reserved for built-in objects. Files with these names are ignored."""


class Folder:
    """Reads the extension files on a thread. Nothing is cached, so a new file takes effect immediately."""

    def __init__(self, config: Config) -> None:
        self._path = config.sql.extension_directory

    async def packages(self) -> list[Package]:
        """All available extensions. Raises the error of any invalid control file."""
        files = await self._listing()
        return [*built_in.packages().values(), *[await self._package(name, files) for name in _names(files)]]

    async def package(self, name: str) -> Package:
        """The extension with this name. Raises: 22023 for an invalid name, 0A000 if it is not available."""
        check_name(name)
        if name in built_in.packages():
            return built_in.packages()[name]
        files = await self._listing()
        if name not in _names(files):
            hint = "An extension in plain SQL needs its files in the sql.extension_directory of this node."
            detail = "pg_available_extensions lists what this node can install."
            raise QueryError(f'extension "{name}" is not available', "0A000", detail=detail, hint=hint)
        return await self._package(name, files)

    async def text_of(self, package: Package, script: Script) -> str:
        """The statements of one of a package's scripts. Raises: 58030, 22021."""
        if package.name in built_in.packages():
            return built_in.text_of(package.name, script)
        control = package.control_of(script[-1])
        return await self._read(control.directory, package.file_of(script), control.encoding)

    async def _package(self, name: str, files: list[str]) -> Package:
        control = parse_control(await self._read("", f"{name}.control"), f"{name}.control")
        scripts: list[Script] = []
        secondary: dict[str, Control] = {}
        for file in await self._listing(control.directory) if control.directory else files:
            if file.startswith(f"{name}--"):
                stem, _, suffix = file.rpartition(".")
                versions = tuple(stem.split("--")[1:])
                if suffix == "sql" and len(versions) <= 2:
                    scripts.append(versions)
                elif suffix == "control" and len(versions) == 1:
                    secondary[versions[0]] = parse_control(await self._read(control.directory, file), file, control)
        return Package(name, control, scripts, secondary)

    async def _listing(self, subfolder: str = "") -> list[str]:
        if not self._path:
            return []
        return await read_side_file(_SUBJECT, partial(_files_in, Path(self._path, subfolder)))

    async def _read(self, subfolder: str, file: str, encoding: str = UTF8) -> str:
        path = Path(self._path, subfolder, file)
        return decode(await read_side_file(_SUBJECT, path.read_bytes), encoding)


def _files_in(folder: Path) -> list[str]:
    """List a folder. A missing one is empty, because nodes with and without the files can share a configuration."""
    paths = folder.iterdir() if folder.exists() else ()
    return sorted(path.name for path in paths if path.name.isprintable() and path.is_file())


def _names(files: list[str]) -> list[str]:
    names = (file.removesuffix(".control") for file in files if file.endswith(".control"))
    return [name for name in names if "--" not in name and name not in _RESERVED]
