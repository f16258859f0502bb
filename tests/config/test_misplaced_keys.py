"""A setting in the wrong place is a mistake, and its message shows the form that works."""

import pytest

from kairos_core import ConfigError
from kairos_core.config import parse_config
from kairos_core.registry.configuration import parse_with_plugins
from kairos_core.registry.registry import load_plugins
from kairos_core.yaml.tree import show_key
from tests.config.conftest import TOKEN

SECTIONS = load_plugins().sections()
HEAD = f"p2p:\n  network_token: {TOKEN}\n"

OF_OTHER_TOOLS = """
version: v1
config_url: https://example.org/config
install: {device: auto, source: "oci:example/os", grub_options: {extra_cmdline: quiet}}
install.device: /dev/sda
upgrade: {system: {source: "oci:example/os"}}
stages:
  boot:
    - sysctl: {net.ipv4.ip_forward: "1", p2p.dns: x}
      dns: {nameservers: [192.0.2.1]}
  kairos-install.pre.before: [{commands: [ls]}]
sysctl: {vm.max_map_count: "262144"}
net.ipv4.ip_forward: 1
dns: {nameservers: [192.0.2.1]}
cluster: {cluster_token: a, role: init}
kubevirt: {manager: true}
metallb: {version: 0.13.7, address_pool: 192.0.2.10-192.0.2.20}
suc: {version: v0.10.0}
kcrypt: {challenger: {challenger_server: "http://192.0.2.1"}}
vpn: {server: 192.0.2.1, port: 1194}
volumes: [data]
apt: {proxy: "http://192.0.2.1:3128"}
preserve_hostname: true
password: hunter2
ntp: {enabled: true}
apk_repos: true
bootcmd: true
ca_certs: true
chpasswd: true
create_hostname_file: true
datasource: true
disable_root: true
disk_setup: true
drivers: true
final_message: true
fqdn: true
fs_setup: true
groups: true
keyboard: true
locale: true
lxd: true
manage_etc_hosts: true
manage_resolv_conf: true
mounts: true
output: true
package_update: true
package_upgrade: true
packages: true
phone_home: true
power_state: true
prefer_fqdn_over_hostname: true
random_seed: true
reporting: true
resize_rootfs: true
resolv_conf: true
rsyslog: true
snap: true
ssh: true
ssh_import_id: true
ssh_keys: true
ssh_pwauth: true
swap: true
updates: true
user: true
vendor_data: true
wireguard: true
yum_repos: true
options: {device: /dev/sda}
users: [{name: kairos, passwd: !secret kairos}]
"""


def read(text):
    return parse_config([("a.yaml", HEAD + text)], SECTIONS)


@pytest.mark.parametrize(
    ("text", "form"),
    [
        ("P2P.dns: true", "p2p: {dns: …}"),
        ("k3s_agent.args: [--token=hunter2]", "k3s-agent: {args: …}"),
        ("kairos.role: worker", "p2p: {role: …}"),
        ("vpn.create: false", "p2p: {vpn: {create: …}}"),
        ("vpn: {create: false}", "p2p: {vpn: …}"),
        ("install: {version: v1.36.3+k3s1}", "k3s: {install: …}"),
        ("disable-dht: true", "p2p: {disable_dht: …}"),
        ("ha: {master_nodes: 2}", "p2p: {auto: {ha: …}}"),
        ("proxy: {url: 'http://ann:hunter2@proxy:3128'}", "p2p: {proxy: …}"),
        ("proxy: http://ann:hunter2@proxy:3128", "p2p: {proxy: {url: …}}"),
        ("HTTPS_PROXY: http://ann:hunter2@proxy:3128", "p2p: {proxy: {url: …}}"),
        ("no_proxy: .corp.example", "p2p: {proxy: {no_proxy: …}}"),
        ("registry: {mirrors: {}}", "k3s: {registries: …}"),
        ("k3s:\n  registries:\nmirrors: {docker.io: {}}", "k3s: {registries: {mirrors: …}}"),
        ("configs: {a: {auth: {password: hunter2}}}", "k3s: {registries: {configs: …}}"),
    ],
)
def test_a_setting_at_the_top_level_is_reported_and_changes_nothing(text, form):
    config = read(text)
    [warning] = config.mistakes
    assert " has no effect here. " in warning
    assert warning.endswith(form)
    assert "hunter2" not in warning
    assert (config.p2p, config.settings) == (read("").p2p, read("").settings)


def test_the_keys_of_upstream_kairos_and_cloud_init_give_no_warning():
    assert read(OF_OTHER_TOOLS).warnings == ()


@pytest.mark.parametrize(
    ("text", "ending"),
    [
        ("  p2p.dns: true", "p2p: {dns: …}"),
        ("  vpn: {disable_dht: true}", "p2p: {disable_dht: …}"),
        ("  no_proxy: [a]", "p2p: {proxy: {no_proxy: …}}"),
        ("  proxy: {https_proxy: a}", "p2p: {proxy: {url: …}}"),
        ("  proxy: http://ann:hunter2@proxy:3128", "p2p: {proxy: {url: …}}"),
        ("  kubevip: {eip: 192.0.2.1}", "without indentation, as kubevip: …"),
        ("k3s: {mirrors: {}}", "k3s: {registries: {mirrors: …}}"),
        ("k3s-agent: {registries: {mirrors: {}}}", "k3s: {registries: …}"),
        ("  backup: {enabled: true}", "did you mean enable?"),
        ("p2p: {proxy: {url: 'http://proxy:3128'}}", "Move its keys into the first block."),
        ("  peers: [a:1]\n  peers: [b:1]", "Move its items into the first list."),
        ("k3s:\n  registries: |\n    a:\n     password: hunter2", "is text, expected keys and values below it."),
    ],
)
def test_the_error_for_a_setting_in_the_wrong_block_shows_the_right_one(text, ending):
    with pytest.raises(ConfigError) as caught:
        read(text)
    assert str(caught.value).endswith(ending)
    assert "hunter2" not in str(caught.value)


def test_a_block_that_may_be_of_a_missing_plugin_stays_accepted_and_gets_the_advice():
    documents = [("a.yaml", HEAD + "  registries: {mirrors: {}}")]
    [warning] = parse_with_plugins(documents, load_plugins(), allow_missing=True).warnings
    assert warning.endswith("no installed plugin reads it. Write it as k3s: {registries: …}")


@pytest.mark.parametrize(
    ("text", "form"),
    [
        ("  plugins: {engine: kubeadm}\nkubeadm: {cluster: {networking.podSubnet: a}}", "networking: {podSubnet: …}"),
        ("  plugins: {engine: k0s}\nk0s: {config: {spec.api.port: 1}}", "spec: {api: {port: …}}"),
    ],
)
def test_a_key_with_dots_in_an_engines_own_configuration_is_reported(text, form):
    [warning] = read(text).warnings
    assert form in warning


@pytest.mark.parametrize("value", ["!hunter2", "&hunter2", "!!hunter2", "!hunter2 more", "!"])
def test_a_secret_that_yaml_takes_for_syntax_is_reported_without_quoting_it(value):
    [warning] = read(f"k3s:\n  env:\n    PASSWORD: {value}\n").mistakes
    assert warning.startswith("a.yaml, line 5: k3s.env.PASSWORD: a word that starts with ")
    assert warning.endswith("Put the value in single quotes.")
    assert "hunter2" not in warning
    quoted = read(f"k3s:\n  env:\n    PASSWORD: '{value}'\n")
    assert (quoted.warnings, quoted.k3s.env) == ((), {"PASSWORD": value})


def test_real_anchors_and_tags_give_no_warning():
    assert (
        read("k3s: {args: &all [-v], env: {A: &a b, B: *a, C: !!str 1, D: &d ''}}\nk3s-agent: {args: *all}").warnings
        == ()
    )


@pytest.mark.parametrize(
    "name",
    ["registry.example:5000", "mirror:5000", "[fd00::1]:5000", "*", "123456789012.dkr.ecr.eu-central-1.example.com"],
)
def test_an_error_names_its_registry(name):
    with pytest.raises(ConfigError) as caught:
        read(f"k3s: {{registries: {{configs: {{'{name}': {{tls: {{ca: /ca.pem}}}}}}}}}}")
    assert f"k3s.registries.configs.{name}.tls.ca: " in str(caught.value)


@pytest.mark.parametrize("key", ["password:12345", "ann:hunter2", "ann:hunter2@registry.example:5000", TOKEN[:60]])
def test_a_key_that_may_be_a_secret_stays_hidden(key):
    assert show_key(key) == f"(of {len(key)} characters)"
