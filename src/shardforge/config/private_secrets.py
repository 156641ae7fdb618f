"""The secrets of private nodes: embedded ones and test clusters.

Such a secret lasts for one run and is of use only on loopback, so it is sent as it is, which is cheaper than SCRAM.
Its form tells our clients that it is no password to protect.
"""

from __future__ import annotations

import re
import secrets
from typing import Final

SECRET_MARK: Final = "~secret~"
"""In a user name, it separates the role from the secret, for clients that are given no password."""
_FORM: Final = re.compile(r"private_node_[0-9a-f]{32}")


def new_secret() -> str:
    """A random secret."""
    return f"private_node_{secrets.token_hex(16)}"


def is_private_secret(password: str) -> bool:
    """Whether a password has the form of `new_secret`'s results."""
    return _FORM.fullmatch(password) is not None


def split_user(name: str) -> tuple[str, str | None]:
    """The role of a user name, and the secret in it. Only the role may be logged, whichever node the secret is for."""
    role, _, secret = name.partition(SECRET_MARK)
    return (role, secret) if secret and is_private_secret(secret) else (name, None)
