"""A Secret's volume, as the kubelet writes it."""

from __future__ import annotations

import tempfile
from pathlib import Path


def swap_secret(folder: Path, certificate: bytes, key: bytes, authority: bytes) -> None:
    """Change a Secret of cert-manager."""
    swap_files(folder, {"tls.crt": certificate, "tls.key": key, "ca.crt": authority})


def swap_files(folder: Path, contents: dict[str, bytes]) -> None:
    """Write the files into a new folder, and turn the one link through which their names lead."""
    files = Path(tempfile.mkdtemp(prefix="..", dir=folder))
    for name, content in contents.items():
        (files / name).write_bytes(content)
        if not (folder / name).is_symlink():
            (folder / name).symlink_to(f"..data/{name}")
    (folder / "..data_tmp").symlink_to(files.name)
    (folder / "..data_tmp").replace(folder / "..data")
