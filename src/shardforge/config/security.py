"""The section `security` of the configuration."""

from __future__ import annotations

from dataclasses import dataclass

from shardforge.config import values
from shardforge.config.keys import RELOAD, SECRET, SYSTEM, key
from shardforge.config.login_rules import (
    AUTHENTICATIONS,
    AUTOMATIC,
    PASSWORD,
    TRUST_LOOPBACK,
    Rule,
    checked_rules,
    rules_in,
)


@dataclass(frozen=True, slots=True)
class SecurityConfig:
    """The settings that decide who may connect, and how."""

    authentication: str = key(
        AUTOMATIC,
        values.choice(AUTOMATIC, *AUTHENTICATIONS),
        '"auto", "trust-loopback", "scram-sha-256" or "trust"',
        "Who needs a password. auto: remote clients, roles that have one, and everybody once role shardforge has one.",
        SYSTEM,
    )
    rules: str = key(
        "",
        checked_rules,
        "lines as in pg_hba.conf",
        "Who may log in from where, and how, as in pg_hba.conf. Empty: authentication decides.",
        SYSTEM,
    )
    password: str = key(
        "", values.text, SECRET, "The first password: role shardforge gets it at the start, if it has none."
    )
    password_file: str = key("", values.text, 'a file, or ""', "A file that holds the first password.")
    certs: str = key(
        "",
        values.text,
        'a folder, or ""',
        "A folder of `shardforge cert` or cert-manager. It sets the five keys below, unless they are given.",
        RELOAD,
    )
    tls_certificate: str = key(
        "", values.text, 'a PEM file, or ""', "The server's certificate chain. Empty: no TLS.", RELOAD
    )
    tls_key: str = key("", values.text, 'a PEM file, or ""', "The certificate's private key.", RELOAD)
    tls_ca: str = key(
        "",
        values.text,
        'a PEM file, or ""',
        "The authority that signs the nodes' certificates. With it, nodes use mutual TLS.",
        RELOAD,
    )
    tls_client_ca: str = key(
        "",
        values.text,
        'a PEM file, or ""',
        "The authority that signs clients' certificates, for the method cert. It must be another than tls_ca.",
        RELOAD,
    )
    tls_required: bool = key(False, values.flag, "true or false", "Refuse connections without TLS.", RELOAD)
    mixed_tls: bool = key(
        False,
        values.flag,
        "true or false",
        "Whether a node with certificates also works with nodes that have none, while TLS is switched on or off.",
        RELOAD,
    )
    cluster_key_file: str = key(
        "",
        values.text,
        'a file, or ""',
        "The secret with which a new node joins a cluster, or founds one. Empty: a new cluster makes its own.",
    )
    require_cluster_key: bool = key(
        True,
        values.flag,
        "true or false",
        "false: any machine that reaches a node may join, and may speak as a member.",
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
