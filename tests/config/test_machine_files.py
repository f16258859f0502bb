"""The setting `p2p.files`, and the local files that it names."""

import json
import secrets

import pytest

from kairos_app.doctor.local_files import with_local_files
from kairos_core import ConfigError
from kairos_core.config import parse_config
from kairos_core.config.machine_files import MAX_SIZE
from kairos_core.crypto.token import format_token, new_token


def text_with(*entries):
    return json.dumps({"p2p": {"network_token": format_token(new_token(secrets.choice)), "files": entries}})


@pytest.mark.parametrize(
    ("entry", "error"),
    [
        ({"path": "audit.yaml"}, "absolute path"),
        ({"path": "/etc/a/../kairos/b.yaml"}, "absolute path"),
        ({"path": "/etc//kairos/b.yaml"}, "absolute path"),
        ({"path": "/etc/kairos/more.yaml"}, "belongs to Kairos"),
        ({"path": "/etc/systemd/system/kairos.service.d/a.conf"}, "belongs to Kairos"),
        ({"path": "/etc/rancher/k3s/config.yaml.d/a.yaml"}, "settings of Kubernetes"),
        ({"path": "/var/lib/rancher/k3s/server/cred/encryption-config.json"}, "data and keys"),
        ({"permissions": "4755"}, "three octal digits"),
        ({"source": "a.yaml"}, "either content or source"),
        ({"content": "hunter2".ljust(MAX_SIZE + 1)}, "a machine may have"),
        ({"content": ["hunter2"]}, "content"),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
def test_a_wrong_entry_is_refused_without_showing_its_content(entry, error):
    entry = {"path": "/etc/a", "content": "hunter2", **entry}
    with pytest.raises(ConfigError, match=error) as raised:
        parse_config([("a.yaml", text_with(entry))])
    assert "hunter2" not in str(raised.value)


def test_a_source_is_read_beside_the_configuration_file_and_arrives_unchanged(tmp_path):
    content = '{{ template "base" . }}\r\n\t“quoted”\u00a0 \n\n0644: yes \U0001f600\n\n'
    (tmp_path / "template").write_bytes(content.encode())
    text = text_with({"path": "/etc/a", "source": "template", "permissions": "0644"})
    [file] = parse_config([("a.yaml", with_local_files(text, tmp_path / "a.yaml"))]).p2p.files
    assert (file.text, file.mode, file.source) == (content, 0o644, "")
    assert "template" not in repr(file)
