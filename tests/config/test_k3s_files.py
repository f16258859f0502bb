"""A file or a setting for k3s that cannot have its effect is a mistake: commands refuse it, and an agent reports it."""

import json

import pytest

from kairos_app.install.agent_config import agent_config
from kairos_core import ConfigError
from kairos_core.config import parse_config
from kairos_core.registry.registry import load_plugins

DATA = "/var/lib/rancher/k3s"
MANIFESTS = f"{DATA}/server/manifests"
SERVICES = {"eip": "192.168.1.110", "config": {"enableServices": True}}


def with_file(token, path, content="kind: ConfigMap\n", *arguments):
    p2p = {"network_token": token, "files": [{"path": path, "content": content}]}
    return [("a.yaml", json.dumps({"p2p": p2p, "k3s": {"args": arguments}}))]


@pytest.mark.parametrize(
    ("path", "argument", "advice"),
    [
        (f"{MANIFESTS}/local-storage.yaml", "--debug", "--disable=local-storage"),
        (f"{MANIFESTS}/coredns.yaml", "--disable=coredns", "Choose another name"),
        (f"{MANIFESTS}/traefik.yaml", "--debug", "HelmChartConfig"),
        (f"{MANIFESTS}/metrics-server/auth-reader.yaml", "--debug", "--disable=metrics-server"),
        (f"{MANIFESTS}/own/traefik.yml", "--disable servicelb,traefik", "is deleted by k3s"),
        (f"{MANIFESTS}/shop/web.yaml", "--disable=shop", "is deleted by k3s"),
        (f"{MANIFESTS}/shop", "--debug", "is ignored by k3s"),
        (f"{MANIFESTS}/.shop.yaml", "--debug", "is ignored by k3s"),
        (f"{MANIFESTS}/shop.yaml", "--data-dir=/data/k3s/", "below /data/k3s/server/manifests"),
        ("/data/server/manifests/coredns.yaml", "-d /data", "--disable=coredns"),
        (f"{DATA}/agent/etc/containerd/config.toml", "--debug", "config-v3.toml.tmpl"),
        ("/etc/rancher/k3s/registries.yaml", "--debug", "k3s.registries"),
        ("/etc/rancher/k3s/registries.yml", "--debug", "k3s.registries"),
        ("/etc/mirrors.yaml", "--private-registry=/etc/mirrors.yaml", "k3s.registries"),
        ("/etc/rancher/k3s/k3s.env", "--debug", "is written by Kairos"),
        ("/etc/rancher/node/password", "--debug", "Remove the entry"),
        ("/usr/local/bin/k3s", "--debug", "kairos upgrade kubernetes"),
    ],
)
def test_a_file_without_its_effect_is_a_mistake(token, path, argument, advice):
    [mistake] = parse_config(with_file(token, path, "a: b\n", argument)).mistakes
    assert mistake.startswith(f"a.yaml, line 1: p2p.files: {path} ")
    assert advice in mistake


@pytest.mark.parametrize(
    "path",
    [
        f"{MANIFESTS}/my-traefik.yaml",
        f"{MANIFESTS}/traefik-config.yaml",
        f"{MANIFESTS}/coredns.yaml.skip",
        f"{MANIFESTS}/kubevip.yaml",
        f"{MANIFESTS}/shop/web.YML",
        f"{DATA}/agent/etc/containerd/config-v3.toml.tmpl",
        "/etc/rancher/k3s/audit.yaml",
    ],
)
def test_the_advised_files_are_no_mistake(token, path):
    assert parse_config(with_file(token, path, "a: b\n---\nc: !own d\n", "--disable=traefik")).mistakes == ()


def test_the_hosts_file_is_a_mistake(token):
    [mistake] = parse_config(with_file(token, "/etc/hosts")).mistakes
    assert "/etc/hosts is edited by Kairos" in mistake


def test_two_manifests_that_share_an_addon_are_a_mistake(token):
    files = [{"path": f"{MANIFESTS}/shop.{part}.yaml", "content": ""} for part in ("web", "db")]
    [mistake] = parse_config([("a.yaml", json.dumps({"p2p": {"network_token": token, "files": files}}))]).mistakes
    assert "would delete each other's objects" in mistake


def test_a_manifest_that_is_not_yaml_is_named_by_its_line_and_not_quoted(token):
    [mistake] = parse_config(with_file(token, f"{MANIFESTS}/shop.yaml", "a: b\npassword: hush: hush\n")).mistakes
    assert "line 2 of its content" in mistake
    assert "hush" not in mistake


@pytest.mark.parametrize(
    ("blocks", "p2p", "is_mistake"),
    [
        ({"kubevip": SERVICES}, {}, True),
        ({"kubevip": SERVICES | {"config": {"enableservices": "true"}}}, {}, True),
        ({"kubevip": SERVICES, "k3s": {"args": ["--disable=traefik"]}}, {}, True),
        ({"kubevip": SERVICES, "k3s": {"args": ["--disable", "traefik,servicelb"]}}, {}, False),
        ({"kubevip": SERVICES | {"enable": False}}, {}, False),
        ({"kubevip": SERVICES}, {"role": "worker"}, False),
        ({"kubevip": SERVICES}, {"plugins": {"engine": "k0s"}}, False),
    ],
)
def test_kube_vips_services_need_servicelb_turned_off(token, blocks, p2p, is_mistake):
    config = parse_config([("a.yaml", json.dumps({"p2p": {"network_token": token, **p2p}, **blocks}))])
    assert ["--disable=servicelb" in each for each in config.mistakes] == [True] * is_mistake


def test_only_the_first_start_of_an_agent_fails_for_such_a_file(token, tmp_path):
    documents = with_file(token, "/etc/rancher/k3s/registries.yaml")
    with pytest.raises(ConfigError, match=r"k3s\.registries"):
        agent_config(documents, load_plugins(), tmp_path)
    (tmp_path / "identity").touch()
    config = agent_config(documents, load_plugins(), tmp_path)
    assert (len(config.mistakes), len(config.p2p.files)) == (1, 1)
