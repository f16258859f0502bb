"""The cluster's file names local files in `p2p.files`."""

import yaml
from kairos_deploy.config_file import ConfigFile

from kairos_testing.agents import Network


def test_machines_get_the_content_and_the_users_file_keeps_the_source(tmp_path):
    (tmp_path / "audit.yaml").write_text("kind: Policy\n")
    path = tmp_path / "kairos.yaml"
    path.write_text(Network.new(1).cloud_config(files=[{"path": "/etc/audit.yaml", "source": "audit.yaml"}]))

    config = ConfigFile.read(path).with_k3s_version("v1.36.3+k3s1")
    config.save(replace=True)

    assert yaml.safe_load(config.text)["p2p"]["files"] == [{"path": "/etc/audit.yaml", "content": "kind: Policy\n"}]
    assert yaml.safe_load(path.read_text())["p2p"]["files"] == [{"path": "/etc/audit.yaml", "source": "audit.yaml"}]
