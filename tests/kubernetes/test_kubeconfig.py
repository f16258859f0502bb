import contextlib
from types import SimpleNamespace

import pytest
import yaml
from hypothesis import given
from hypothesis import strategies as st

from kairos_app.cli.kubectl.exec_entry import load_credential, save_credential
from kairos_app.kubeconfig.rewrite import MAX_KUBECONFIG, rebuild_kubeconfig, rewrite_kubeconfig, server_address
from kairos_core.errors import ConfigError, EngineError

SERVER = "https://10.1.0.7:6443"
K3S = """\
apiVersion: v1
clusters:
- cluster:
    certificate-authority-data: MTI3LjAuMC4xZGVmYXVsdA==
    server: https://127.0.0.1:6443
  name: default
contexts:
- context:
    cluster: default
    user: default
  name: default
current-context: default
kind: Config
preferences: {}
users:
- name: default
  user:
    client-certificate-data: Q0VSVA==
    client-key-data: S0VZ
"""


def test_rewriting_a_k3s_kubeconfig_changes_its_server_address_and_names() -> None:
    expected = K3S.replace("https://127.0.0.1:6443", SERVER)
    for field in ("name", "cluster", "user", "current-context"):
        expected = expected.replace(f"{field}: default", f"{field}: home")
    assert rewrite_kubeconfig(K3S, SERVER, "home") == expected


@pytest.mark.parametrize("name", ["y", "1e3", "089"])
def test_a_name_that_kubectl_would_not_read_as_text_gets_quotes(name: str) -> None:
    assert f"current-context: '{name}'\n" in rewrite_kubeconfig(K3S, SERVER, name)


def test_only_the_current_context_with_its_cluster_and_user_is_kept() -> None:
    config = yaml.safe_load(K3S)
    config["clusters"].insert(0, {"name": "work", "cluster": {"server": "https://other:1"}})
    config["users"].insert(0, {"name": "home", "user": {"token": "other"}})
    config["contexts"].insert(0, {"name": "work", "context": {"cluster": "work", "user": "home"}})
    text = yaml.safe_dump(config)
    assert rewrite_kubeconfig(text, SERVER, "home") == rewrite_kubeconfig(K3S, SERVER, "home")
    assert rebuild_kubeconfig(text) == K3S


def test_rewriting_a_kubeconfig_also_replaces_a_masters_own_address() -> None:
    text = K3S.replace("127.0.0.1:6443", "10.1.0.8:6443")
    assert _server(rewrite_kubeconfig(text, SERVER, "home", masters=["10.1.0.8"])) == SERVER


def test_rewriting_a_kubeconfig_is_idempotent() -> None:
    once = rewrite_kubeconfig(K3S, SERVER, "home")
    assert rewrite_kubeconfig(once, SERVER, "home") == once
    assert rewrite_kubeconfig(once, "https://192.0.2.1:6443", "home") == once


def test_rewriting_with_the_existing_context_name_changes_only_the_server_address() -> None:
    assert rewrite_kubeconfig(K3S, SERVER, "default") == K3S.replace("https://127.0.0.1:6443", SERVER)


@pytest.mark.parametrize(
    ("server", "is_replaced"),
    [
        ("https://127.0.0.1:6443", True),
        ("https://127.8.9.10:6443", True),
        ("https://[::1]:6443", True),
        ("https://localhost:6443", True),
        ("https://0.0.0.0:6443", True),
        ("https://192.0.2.4:6443", False),
        ("https://127.0.0.1.example:6443", False),
        ("https://proxy.example/127.0.0.1", False),
    ],
)
def test_rewriting_a_kubeconfig_replaces_only_a_loopback_server_address(server: str, is_replaced: bool) -> None:
    text = K3S.replace("https://127.0.0.1:6443", server)
    assert _server(rewrite_kubeconfig(text, SERVER, "home")) == (SERVER if is_replaced else server)


def test_rewriting_keeps_the_port_if_the_new_address_has_none() -> None:
    text = K3S.replace(":6443", ":7443")
    assert _server(rewrite_kubeconfig(text, "https://[fd00::1]", "home")) == "https://[fd00::1]:7443"
    assert _server(rewrite_kubeconfig(text, SERVER, "home")) == SERVER


@pytest.mark.parametrize(
    ("before", "line"),
    [
        ("    client-key-data", "exec: {apiVersion: client.authentication.k8s.io/v1, command: /bin/true}"),
        ("    client-key-data", "auth-provider: {name: oidc, config: {idp-issuer-url: 'https://other'}}"),
        ("    client-key-data", "tokenFile: ../.config/kairos/operator.key"),
        ("    client-key-data", "client-key: ../.config/kairos/operator.key"),
        ("    client-key-data", "token: other"),
        ("    client-key-data", "as: other"),
        ("    client-key-data", "<<: {exec: {command: /bin/true}}"),
        ("    server", "proxy-url: http://other:3128"),
        ("    server", "insecure-skip-tls-verify: true"),
        ("    server", "tls-server-name: other"),
        ("    server", "certificate-authority: /etc/passwd"),
        ("    server", "extensions: [{name: client.authentication.k8s.io/exec, extension: {a: b}}]"),
        ("    user: default", "namespace: kube-system"),
        ("kind", "extensions: [{name: x, extension: {y: 1}}]"),
    ],
)
def test_nothing_but_the_server_and_the_certificates_is_copied(before: str, line: str) -> None:
    indentation = before.removesuffix(before.lstrip())
    text = K3S.replace(before, f"{indentation}{line}\n{before}")
    assert line in text
    assert rewrite_kubeconfig(text, SERVER, "home") == rewrite_kubeconfig(K3S, SERVER, "home")
    assert rebuild_kubeconfig(text) == K3S


def test_a_name_with_control_characters_is_replaced() -> None:
    assert rebuild_kubeconfig(K3S.replace(": default", ': "\\e[2J"')) == K3S.replace(": default", ": kairos")


@pytest.mark.parametrize("key", ["1234", "1e30", "true", "0x1f", "null"])
def test_a_key_that_looks_like_a_number_stays_a_string(key: str) -> None:
    user = yaml.safe_load(rebuild_kubeconfig(K3S.replace("S0VZ", f"'{key}'")))["users"][0]["user"]
    assert user["client-key-data"] == key


@pytest.mark.parametrize(
    ("text", "why"),
    [
        ("", "not a mapping"),
        ("- a", "not a mapping"),
        ("a: [", "not YAML"),
        ("kind: ClusterConfig", "kind: Config"),
        ("kind: Config", "names no cluster"),
        ("kind: Config\nclusters: 5", "not a list"),
        ("kind: Config\nclusters: [a]", "no name or no cluster"),
        ("kind: Config\nclusters: [{name: a}]", "no name or no cluster"),
        ("kind: Config\nclusters: [{name: a, cluster: {}}]", "no server"),
        ("kind: Config\nclusters: [{name: a, cluster: {server: 'https://[::1'}}]", "not a URL"),
        ("kind: Config\nclusters: [{name: a, cluster: {server: x}}]\ncontexts: {}\nusers: 1", "not a list"),
        ("[" * 3000, "not YAML"),
        ("x" * (MAX_KUBECONFIG + 1), "characters"),
        ("\0", "not YAML"),
        ("!!python/object/apply:os.system [ls]", "not YAML"),
        ("!!bool x", "not YAML"),
        ("!!timestamp x", "not YAML"),
        (K3S.replace("client-key-data: S0VZ", "client-key: /root/key"), "no valid client-key-data"),
        (K3S.replace("S0VZ", "[S0VZ]"), "no valid client-key-data"),
        (K3S.replace("Q0VSVA==", '"\\e[2J"'), "no valid client-certificate-data"),
        (K3S.replace("certificate-authority-data", "certificate-authority"), "no valid certificate-authority-data"),
        (K3S.replace("https://127.0.0.1", "http://proxy.example"), "not an https URL"),
        (K3S.replace("127.0.0.1", "me:password@proxy.example"), "not an https URL"),
        (K3S.replace("https://127.0.0.1:6443", '"https://a/\\e[2J"'), "not an https URL"),
    ],
)
def test_an_invalid_kubeconfig_is_rejected_with_the_reason(text: str, why: str) -> None:
    with pytest.raises(EngineError, match=why):
        rewrite_kubeconfig(text, SERVER, "home")


def test_a_parse_error_does_not_quote_the_kubeconfig() -> None:
    with pytest.raises(EngineError) as caught:
        rewrite_kubeconfig("client-key-data: TOPSECRET: [", SERVER, "home")
    assert "TOPSECRET" not in str(caught.value)
    assert caught.value.__suppress_context__
    assert "line 1" in str(caught.value)


@pytest.mark.parametrize(
    "server", ["", "10.0.0.1", "http://10.0.0.1:6443", "https://", "https://a:99999", "https://a/x", "https://[::1"]
)
def test_an_invalid_server_address_is_rejected(server: str) -> None:
    with pytest.raises(ConfigError, match="write https://HOST:6443"):
        rewrite_kubeconfig(K3S, server, "home")


def test_an_empty_cluster_name_is_rejected() -> None:
    with pytest.raises(ConfigError, match="name for the kubeconfig is empty"):
        rewrite_kubeconfig(K3S, SERVER, "")


def test_the_server_address_prefers_the_elastic_ip_then_the_vpn_then_the_lan() -> None:
    assert server_address("192.0.2.9", "10.1.0.7", "192.168.1.7") == "https://192.0.2.9:6443"
    assert server_address(None, "10.1.0.7", "192.168.1.7") == "https://10.1.0.7:6443"
    assert server_address(None, None, "fd00::7") == "https://[fd00::7]:6443"
    assert server_address("", None, "lan.example", 7443) == "https://lan.example:7443"
    with pytest.raises(EngineError, match="no address"):
        server_address(None, None, None)


@given(st.text(alphabet=st.characters(exclude_categories=["Cs", "Cc"]), min_size=1, max_size=40), st.ip_addresses())
def test_rewriting_a_kubeconfig_works_with_any_cluster_name_and_address(name: str, address: object) -> None:
    server = server_address(str(address), None, None)
    config = yaml.safe_load(rewrite_kubeconfig(K3S, server, name))
    assert config["clusters"][0]["cluster"]["server"] == server
    assert config["current-context"] == config["contexts"][0]["name"] == config["users"][0]["name"] == name
    assert config["contexts"][0]["context"] == {"cluster": name, "user": name}
    assert config["users"][0]["user"] == yaml.safe_load(K3S)["users"][0]["user"]


@given(st.text(max_size=300) | st.text(alphabet="kind: Cofglustersnamerv[]{}-\n&*!'\"|>", max_size=200))
def test_rewriting_arbitrary_text_succeeds_or_is_refused_cleanly(text: str) -> None:
    for candidate in (text, "kind: Config\n" + text, K3S + text):
        with contextlib.suppress(EngineError):  # the only permitted exception
            assert SERVER in rewrite_kubeconfig(candidate, SERVER, "home") or "127.0.0.1" not in candidate


def _server(text: str) -> object:
    return yaml.safe_load(text)["clusters"][0]["cluster"]["server"]


def with_user(**user: object) -> str:
    return yaml.safe_dump({**yaml.safe_load(K3S), "users": [{"name": "default", "user": user}]})


def test_an_embedded_token_is_kept_without_programs_and_paths() -> None:
    text = with_user(token="abc.123", tokenFile="/root/key", exec={"command": "/bin/true"})
    rebuilt = rebuild_kubeconfig(rewrite_kubeconfig(text, SERVER, "home"))
    assert yaml.safe_load(rebuilt)["users"] == [{"name": "home", "user": {"token": "abc.123"}}]


@pytest.mark.parametrize("token", ["hush\r\nHost: other", "hush\x1b[2J", ["hush"]])
def test_an_invalid_token_is_refused_and_not_shown(token: object) -> None:
    with pytest.raises(EngineError, match="its token") as caught:
        rebuild_kubeconfig(with_user(token=token))
    assert "hush" not in str(caught.value)


def test_a_token_is_saved_for_the_exec_entry(tmp_path, monkeypatch) -> None:
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path))
    cluster = SimpleNamespace(name="home", network=lambda: ("0123456789", "kairos"))
    save_credential(cluster, with_user(token="abc.123"))
    assert load_credential(cluster)["status"] == {"token": "abc.123"}
