"""The Ansible role agrees with its own documentation and with the schema and `failoverd setup`."""

import os
import subprocess

import pytest
import yaml

from failoverd.config.models import Cluster
from failoverd.setup.planning.plan import cluster_of, configuration_text
from tests.support.inspected_hosts import pair
from tests.support.written import ROOT

ROLE = ROOT / "deploy/ansible/roles/failoverd"
NODES = {"pg1": {"host": "192.0.2.11"}, "pg2": {"host": "192.0.2.12"}}


def read(file):
    return yaml.safe_load((ROLE / file).read_text())


def test_every_variable_is_described_with_its_default():
    options = read("meta/argument_specs.yml")["argument_specs"]["main"]["options"]
    defaults = read("defaults/main.yml")
    assert {name for name, option in options.items() if not option.get("required")} == {*defaults}
    constants = {name: value for name, value in defaults.items() if "{{" not in str(value)}
    assert {name: options[name]["default"] for name in constants} == constants


def rendered_by_role(directory):
    """Return the configuration that the role's own template gives for an inventory of NODES."""
    task = {
        "ansible.builtin.template": {
            "src": f"{ROLE}/templates/config.yaml.j2", "dest": f"{directory}/config.yaml",
        }
    }  # fmt: skip
    variables = {
        "failoverd_mode": "automatic", "__failoverd_installed": {}, "__failoverd_proposal": {},
        "__failoverd_nodes": NODES, "__failoverd_members": list(NODES),
    }  # fmt: skip
    files = [f"{ROLE}/defaults/main.yml", f"{ROLE}/vars/main.yml"]
    play = {"hosts": "localhost", "gather_facts": False, "vars": variables, "vars_files": files}
    (directory / "play.yml").write_text(yaml.safe_dump([{**play, "tasks": [task]}]))
    subprocess.run(["make", "-sC", ROOT, ".cache/ansible/ready"], check=True, timeout=600)
    result = subprocess.run(
        [ROOT / ".cache/ansible/bin/ansible-playbook", directory / "play.yml"],
        env={**os.environ, "LC_ALL": "C.UTF-8", "ANSIBLE_HOME": str(directory)},
        stdin=subprocess.DEVNULL, capture_output=True, text=True, check=False, timeout=120,
    )  # fmt: skip
    assert result.returncode == 0, result.stdout + result.stderr
    return (directory / "config.yaml").read_text()


@pytest.mark.long
def test_schema_setup_and_role_produce_the_same_settings(tmp_path):
    by_setup = configuration_text(pair(), "/etc/failoverd", "main", observe=False)
    by_role = rendered_by_role(tmp_path)
    by_schema = Cluster.model_validate({"nodes": NODES})
    assert cluster_of(by_setup).model_dump() == by_schema.model_dump()
    assert cluster_of(by_role).model_dump() == by_schema.model_dump()
    # A copy of a default would outlive a change of that default.
    assert cluster_of(by_setup).model_fields_set == {"nodes"}
    assert cluster_of(by_role).model_fields_set == {"nodes", "failover"}
    assert cluster_of(by_role).failover.model_fields_set == {"mode"}
