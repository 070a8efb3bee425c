"""Setup really tries each login before it writes the marker, and no pooler gets a password."""

from dataclasses import replace

import pytest

from failoverd.config.encryption import Stage
from failoverd.config.models import Cluster
from failoverd.core.facts.values import NodeName, TargetName
from failoverd.core.readiness.end_to_end import Reach
from failoverd.daemon.connections import nodes_of, redirect_targets
from failoverd.demo.postgres import sql
from failoverd.setup.hosts.findings import Member
from failoverd.setup.hosts.inspection import look_at
from failoverd.setup.hosts.shell import Shell
from failoverd.setup.install import verified_logins
from failoverd.setup.planning.plan import Secrets
from failoverd.survey.redirect_verification import verify_target
from failoverd.transport.pgbouncer import connect
from tests.cluster.harness import pooler, servers
from tests.cluster.harness.effect_context import effect_context

pytestmark = pytest.mark.long

PASSWORD = "it's $ecret"
PG1, POOLER = NodeName("pg1"), TargetName("pgbouncer")


def first_rule(server, rule):
    rules = f"local all all trust\n{rule}\nhost all,replication all 127.0.0.1/32 scram-sha-256\n"
    (server.data_dir / "pg_hba.conf").write_text(rules)
    loaded = sql(server, "select pg_conf_load_time()")
    sql(server, "select pg_reload_conf()")
    servers.wait_until(lambda: sql(server, "select pg_conf_load_time()") != loaded, "it reloads")


@pytest.fixture
def configured(primary, tmp_path, monkeypatch):
    """Return a factory for a cluster whose two nodes are the same server."""
    monkeypatch.setattr(verified_logins, "PAUSES_S", (0,))
    monkeypatch.setenv("PASSWORD", PASSWORD)
    servers.install_certificate(primary)
    for role in ("failoverd", "failoverd_replication"):
        sql(primary, f"create role {role} login replication password $q${PASSWORD}$q$")
    sql(primary, "alter system set ssl = on")
    first_rule(primary, "")
    node = {"host": "127.0.0.1", "postgres": {"port": primary.port}}
    section = {"nodes": {"pg1": node, "pg2": node}, "keeper": {}}
    section["sql"] = {"password": {"env": "PASSWORD"}}
    return lambda **keys: Cluster.model_validate(section | keys)


def failures(cluster, server):
    host = look_at(Shell(""), [])
    (found,) = (one for one in host.servers if one.port == server.port)
    members = [Member(name, host, found) for name in cluster.nodes]
    secrets = Secrets("", "", "", PASSWORD)
    return " ".join(verified_logins.failing_logins("main", cluster, members, secrets))


@pytest.mark.campaign
def test_rule_that_matches_first_without_scram_is_an_obstacle(configured, primary):
    assert failures(configured(), primary) == ""
    for rule, logins in (
        ("all failoverd 127.0.0.1/32 password", ["failoverd from this host to pg2"]),
        ("all failoverd 127.0.0.1/32 trust", ["failoverd from this host to pg1"]),
        ("all failoverd_replication 127.0.0.1/32 trust", ["replication from pg1 to pg2"]),
        ("replication all 127.0.0.1/32 password", ["from this host", "from pg2 to pg1"]),
    ):
        first_rule(primary, f"host {rule}")
        text = failures(configured(), primary)
        assert all(login in text for login in logins), text
        assert "ecret" not in text
    assert failures(configured(replication={"sslmode": "prefer"}), primary) == ""


@pytest.fixture
def behind_pooler(configured, primary, work_dir, request):
    if not pooler.PROGRAM.exists():
        pytest.skip("no PgBouncer here")
    users = work_dir / "users.txt"
    users.write_text("".join(f'"{user}" "{PASSWORD}"\n' for user in ("admin", "failoverd")))
    users.chmod(0o644)
    databases = f"[databases]\npostgres = host=127.0.0.1 port={primary.port}"
    settings = f"auth_type = {request.param}", f"auth_file = {users}"
    with pooler.pgbouncer(work_dir, databases, *settings) as port:
        section = {
            "host": "127.0.0.1", "port": port, "user": "admin", "password": {"env": "PASSWORD"},
            "file": "/unused", "databases": {"postgres": "dbname=postgres"}, "transport": "local",
        }  # fmt: skip
        yield lambda **keys: configured(redirect=[{"pgbouncer": section | keys}])


@pytest.mark.parametrize("behind_pooler", ["plain"], indirect=True)
@pytest.mark.campaign
def test_console_that_wants_clear_text_delays_the_conversion(behind_pooler, primary):
    assert "admin console of pgbouncer fails" in failures(behind_pooler(), primary)
    assert failures(behind_pooler(sslmode="prefer"), primary) == ""


@pytest.mark.parametrize("behind_pooler", ["plain"], indirect=True)
async def test_console_gets_clear_text_only_if_inherited_or_allowed(behind_pooler):
    for keys, stage in (({}, Stage.INHERITED), ({"sslmode": "prefer"}, Stage.CONVERTED)):
        (await connect(redirect_targets(behind_pooler(**keys), stage)[POOLER].admin, 10)).close()
    with pytest.raises(OSError, match=r"clear text.*`sslmode`"):
        await connect(redirect_targets(behind_pooler())[POOLER].admin, 10)


@pytest.mark.parametrize(
    ("behind_pooler", "reach"),
    [("scram-sha-256", Reach.VERIFIED), ("md5", Reach.VERIFIED), ("plain", Reach.UNVERIFIED)],
    indirect=["behind_pooler"],
)
@pytest.mark.campaign
async def test_pooler_is_verified_unless_it_wants_clear_text(behind_pooler, primary, reach):
    cluster = behind_pooler()
    nodes, targets = nodes_of("main", cluster), redirect_targets(cluster)
    context = replace(effect_context(primary), nodes=nodes, targets=targets)
    result = await verify_target(POOLER, PG1, None, context)
    assert result.reach is reach, result
