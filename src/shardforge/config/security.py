"""The section `security` of the configuration."""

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
    """The settings that decide who may connect, and how."""

    authentication: str = key(
        AUTOMATIC,
        choice(AUTOMATIC, *AUTHENTICATIONS),
        "Who needs a password. auto: remote clients, roles that have one, and everybody once role shardforge has one.",
        SYSTEM,
    )
    rules: str = key(
        "",
        Check(checked_rules, "lines as in pg_hba.conf"),
        "Who may log in from where, and how, as in pg_hba.conf. Empty: authentication decides.",
        SYSTEM,
    )
    password: str = key("", SECRET, "The first password: role shardforge gets it at the start, if it has none.")
    password_file: str = key("", Check(values.text, 'a file, or ""'), "A file that holds the first password.")
    certs: str = key(
        "",
        Check(values.text, 'a folder, or ""'),
        "A folder of `shardforge cert` or cert-manager. It sets the five keys below, unless they are given.",
        RELOAD,
    )
    tls_certificate: str = key("", _PEM_FILE, "The server's certificate chain. Empty: no TLS.", RELOAD)
    tls_key: str = key("", _PEM_FILE, "The certificate's private key.", RELOAD)
    tls_ca: str = key(
        "", _PEM_FILE, "The authority that signs the nodes' certificates. With it, nodes use mutual TLS.", RELOAD
    )
    tls_client_ca: str = key(
        "",
        _PEM_FILE,
        "The authority that signs clients' certificates, for the method cert. It must be another than tls_ca.",
        RELOAD,
    )
    tls_required: bool = key(False, FLAG, "Refuse connections without TLS.", RELOAD)
    mixed_tls: bool = key(
        False,
        FLAG,
        "Whether a node with certificates also works with nodes that have none, while TLS is switched on or off.",
        RELOAD,
    )
    cluster_key_file: str = key(
        "",
        Check(values.text, 'a file, or ""'),
        "The secret with which a new node joins a cluster, or founds one. Empty: a new cluster makes its own.",
    )
    require_cluster_key: bool = key(
        True, FLAG, "false: any machine that reaches a node may join, and may speak as a member."
    )

    @property
    def is_automatic(self) -> bool:
        """Whether the roles' passwords decide who is trusted, because no setting does."""
        return not self.rules and self.authentication == AUTOMATIC

    def rules_for(self, *, protected: bool) -> tuple[Rule, ...]:
        """`rules`, or those that `authentication` stands for. `protected`: a password protects the client's role."""
        if self.is_automatic:
            return rules_in(AUTHENTICATIONS[PASSWORD if protected else TRUST_LOOPBACK])
        return rules_in(self.rules or AUTHENTICATIONS[self.authentication])
