"""Defines the `security` section of the configuration."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

from shardforge.config import values
from shardforge.config.keys import FLAG, RELOAD, SECRET, SYSTEM, Check, choice, key
from shardforge.config.login_rules import (
    AUTHENTICATIONS,
    AUTOMATIC,
    PASSWORD,
    TRUST_LOOPBACK,
    Rule,
    checked_rules,
    rules_in,
)

_PEM_FILE: Final = Check(values.text, 'a PEM file, or ""')


@dataclass(frozen=True, slots=True)
class SecurityConfig:
    """Settings that control who can connect, and how."""

    authentication: str = key(
        AUTOMATIC,
        choice(AUTOMATIC, *AUTHENTICATIONS),
        "Which logins need a password. auto: remote clients and roles that have a password, and all logins once the"
        " role shardforge has one.",
        SYSTEM,
    )
    rules: str = key(
        "",
        Check(checked_rules, "lines as in pg_hba.conf"),
        "Rules in pg_hba.conf format for who can log in, from where, and by which method."
        " If empty, the authentication setting applies.",
        SYSTEM,
    )
    password: str = key(
        "", SECRET, "The initial password of the role shardforge. It is set at startup if the role has no password."
    )
    password_file: str = key("", Check(values.text, 'a file, or ""'), "A file that contains the initial password.")
    certs: str = key(
        "",
        Check(values.text, 'a folder, or ""'),
        "A certificate directory from `shardforge cert` or cert-manager. It provides defaults for the five keys below.",
        RELOAD,
    )
    tls_certificate: str = key("", _PEM_FILE, "The server's certificate chain. If empty, TLS is off.", RELOAD)
    tls_key: str = key("", _PEM_FILE, "The certificate's private key.", RELOAD)
    tls_ca: str = key(
        "",
        _PEM_FILE,
        "The certificate authority (CA) that signs node certificates. If set, nodes use mutual TLS.",
        RELOAD,
    )
    tls_client_ca: str = key(
        "",
        _PEM_FILE,
        "The CA that signs client certificates for the cert login method. It must differ from tls_ca.",
        RELOAD,
    )
    tls_required: bool = key(False, FLAG, "Refuse connections without TLS.", RELOAD)
    mixed_tls: bool = key(
        False,
        FLAG,
        "Whether a node with certificates also works with nodes that have none. Use it while turning TLS on or off.",
        RELOAD,
    )
    cluster_key_file: str = key(
        "",
        Check(values.text, 'a file, or ""'),
        "A file with the secret that a new node uses to join or create a cluster."
        " If empty, a new cluster generates its own.",
    )
    require_cluster_key: bool = key(
        True, FLAG, "If false, any machine that can reach a node can join the cluster and act as a member."
    )

    @property
    def is_automatic(self) -> bool:
        """Whether neither `rules` nor `authentication` is set, so that trust depends on the roles' passwords."""
        return not self.rules and self.authentication == AUTOMATIC

    def rules_for(self, *, protected: bool) -> tuple[Rule, ...]:
        """Return `rules`, or the equivalent of `authentication`. `protected` is true for a password-protected role."""
        if self.is_automatic:
            return rules_in(AUTHENTICATIONS[PASSWORD if protected else TRUST_LOOPBACK])
        return rules_in(self.rules or AUTHENTICATIONS[self.authentication])
