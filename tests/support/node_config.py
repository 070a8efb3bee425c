"""Build the configuration of a node."""

from failoverd.core.facts.values import NodeName
from failoverd.daemon.connections import nodes_of
from tests.support.config_errors import load
from tests.support.config_files import SHORT


def node(tmp_path, postgres="", ssh=""):
    file = tmp_path / "config.yaml"
    text = SHORT.replace("data_dir: /data", f"data_dir: /data\n{postgres}")
    file.write_text(text.replace("known_hosts: /known", f"known_hosts: /known{ssh}"))
    cluster = load(file, check_files=False).clusters["main"]
    return nodes_of("main", cluster)[NodeName("pg1")]
