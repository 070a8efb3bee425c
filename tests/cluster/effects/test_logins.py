"""Trial logins from one real server's host to another server."""

import pytest

from failoverd.config.models import Replication
from failoverd.core.facts.values import NodeName
from failoverd.core.readiness.rehearsal_results import LoginOutcome
from failoverd.demo import postgres
from failoverd.effects.attempt import Attempt
from failoverd.effects.logins import LOGINS_S, login_arguments, login_trials, role_logins
from tests.cluster.harness.effect_context import effect_context
from tests.cluster.harness.servers import wait_until

pytestmark = pytest.mark.long


async def test_logins_work_on_a_standby_whose_default_is_serializable(primary, standby):
    postgres.sql(standby, "alter system set default_transaction_isolation = serializable;")
    postgres.sql(standby, "select pg_reload_conf();")
    default = "show default_transaction_isolation;"
    wait_until(lambda: postgres.sql(standby, default) == "serializable", "the setting is loaded")
    context = effect_context(primary, standby)
    role = Replication(user=postgres.SUPERUSER, sslmode="disable")
    logins = role_logins(role, context.nodes[NodeName("pg2")])
    attempt = Attempt(context, NodeName("pg1"), "")
    trials = login_trials(logins, await attempt.ask("login", LOGINS_S, **login_arguments(logins)))
    assert [(trial.outcome, trial.error) for trial in trials] == [(LoginOutcome.OK, "")] * 2
