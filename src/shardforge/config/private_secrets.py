"""The secrets of private nodes: embedded ones and test clusters.

Such a secret lasts for one run and is of use only on loopback, so it is sent as it is, which is cheaper than SCRAM.
Its form tells our clients that it is no password to protect.
"""

from __future__ import annotations

import re
import secrets
from typing import Final

_FORM: Final = re.compile(r"private_node_[0-9a-f]{32}")


def new_secret() -> str:
    """A random secret."""
    return f"private_node_{secrets.token_hex(16)}"


def is_private_secret(password: str) -> bool:
    """Whether a password has the form of `new_secret`'s results."""
    return _FORM.fullmatch(password) is not None
