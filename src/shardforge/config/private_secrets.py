"""Login secrets of private nodes, which are embedded nodes and test clusters.

A secret lasts for one run and is useful only on loopback, so it is sent in cleartext, which is cheaper than SCRAM. Our
clients recognize it by its format, and do not protect it as they would a password.
"""

from __future__ import annotations

import re
import secrets
from typing import Final

SECRET_MARK: Final = "~secret~"
"""Separates the role from the secret in a user name, for clients that are not given a password."""
_FORM: Final = re.compile(r"private_node_[0-9a-f]{32}")


def new_secret() -> str:
    """Return a random secret."""
    return f"private_node_{secrets.token_hex(16)}"


def is_private_secret(password: str) -> bool:
    """Whether a password has the form of `new_secret`'s results."""
    return _FORM.fullmatch(password) is not None


def split_user(name: str) -> tuple[str, str | None]:
    """Split a user name into its role and its embedded secret, which is None if the name has no secret.

    Callers must log only the role, even if the secret is for another node.
    """
    role, _, secret = name.partition(SECRET_MARK)
    return (role, secret) if secret and is_private_secret(secret) else (name, None)
