"""Rules as in pg_hba.conf: how they are read, and which one decides."""

from __future__ import annotations

import pytest

from shardforge.config import Config, ConfigError, load
from shardforge.config.live import LiveConfig, awaiting_restart
from shardforge.config.login_rules import Login, rule_for, rules_in

RULES = """
local     all       all                        peer        # no Unix sockets here
hostssl   shop,"all" app, +staff 10.0.0.0/8    md5
hostnossl all       all          10.0.0.0 255.0.0.0 reject
host      sameuser  all          ::1/128       trust; hostssl samerole "a #b" all cert
"""


@pytest.mark.parametrize(
    ("host", "tls", "user", "groups", "database", "method"),
    [
        ("10.1.2.3", True, "app", (), "shop", "scram-sha-256"),
        ("10.1.2.3", True, "app", (), "all", "scram-sha-256"),
        ("10.1.2.3", True, "app", (), "other", None),
        ("10.1.2.3", True, "app", (), "", None),
        ("10.1.2.3", True, "ann", ("ann", "staff"), "shop", "scram-sha-256"),
        ("10.1.2.3", True, "ann", ("ann",), "shop", None),
        ("10.1.2.3", False, "app", (), "shop", "reject"),
        ("11.1.2.3", True, "app", (), "shop", None),
        ("::1", False, "bob", (), "bob", "trust"),
        ("127.0.0.1", False, "bob", (), "bob", None),
        ("fe80::1%eth0", True, "a #b", ("team",), "team", "cert"),
    ],
)
def test_the_first_rule_that_fits_decides(host, tls, user, groups, database, method):
    rule = rule_for(rules_in(RULES), Login(host, tls, user, groups, database))
    assert (rule and rule.method) == method


@pytest.mark.parametrize(
    ("rules", "said"),
    [
        ("host all all all trust\nhost all all", "line 2: expected a type"),
        ("host all all example.com trust", "not an address"),
        ("host all all all ldap", "not a supported method"),
        ("host all all all cert", "only a hostssl rule"),
        ("hostssl all all all trust map=x", "not a supported option"),
        ("host all @admins all trust", "from a file"),
        ('host all "open all trust', "expected a type"),
        ("local all all trust", "every login would be refused"),
    ],
)
def test_a_rule_that_cannot_be_kept_is_refused(rules, said):
    with pytest.raises(ConfigError, match=said):
        load(flags={("security", "rules"): rules})


def test_a_first_password_is_asked_of_everybody_unless_something_else_is_said():
    given = {"SHARDFORGE_SECURITY_PASSWORD": "hidden"}
    assert load(None, given).security.authentication == "scram-sha-256"
    assert "hidden" not in repr(load(None, given))
    assert load(None, given, {("security", "authentication"): "trust"}).security.authentication == "trust"


def test_alter_system_wins_over_a_reload_and_an_older_one_does_not_count():
    live = LiveConfig(Config())
    live.alter(2, {"sql.max_connections": "7"})
    live.alter(1, {"sql.max_connections": "8"})
    flags = {("sql", "max_connections"): 9, ("sql", "slow_statement_ms"): 5, ("cluster", "name"): "other"}
    live.reload(read := load(flags=flags))
    assert (live.now.sql.max_connections, live.now.sql.slow_statement_ms) == (7, 5)
    assert (live.now.cluster.name_used, awaiting_restart(Config(), read)) == ("shardforge", ["cluster.name"])
    live.reload(load(flags=flags | {("cluster", "alter_system"): False}))
    assert (live.now.sql.max_connections, live.altered) == (9, {})
