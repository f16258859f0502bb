"""The cluster's definition shows only those parts of a setting that are known to be harmless."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kairos_sdk.service.nested_settings import shown_value

SECRET = "hunter2"


@pytest.mark.parametrize(
    ("name", "value"),
    [
        ("service-cidr", "10.99.0.0/16,fd00::/108"),
        ("k0s.config.spec.network.podCIDR", "10.9.0.0/16"),
        ("secrets-encryption", "true"),
        ("secrets-encryption-provider", "secretbox"),
        ("audit-policy-file", "/etc/audit.yaml"),
        ("max-requests-inflight", "800"),
        ("event-ttl", "1h30m"),
        ("feature-gates", "One=true,Two=false"),
        ("service-node-port-range", "80-90"),
        ("etcd-snapshot-schedule-cron", "0 */5 * * *"),
        ("node-taint", "a=b:NoSchedule"),
        ("oidc-client-id", "kubernetes"),
        ("oidc-issuer-url", "https://login.example/realms/home"),
        ("datastore-endpoint", "https://one:2379,https://[fd00::2]:2379"),
        ("datastore-endpoint", "mysql://k3s@unix(/run/mysql.sock)/k3s"),
        ("dataSource", "sqlite:///var/lib/k0s/state.db?mode=rwc&_journal=WAL"),
        ("rawArgs", "--etcd-servers=https://one:2379 --profiling"),
    ],
)
def test_a_harmless_value_is_shown(name: str, value: str) -> None:
    assert shown_value(name, value) == value


@pytest.mark.parametrize(
    ("name", "value"),
    [
        ("anything-new", SECRET),
        ("anything-new", f"/{SECRET}"),
        ("vault-secret-id", SECRET),
        ("etcd-s3-proxy", f"me:{SECRET}@proxy:3128"),
        ("datastore-endpoint", f"me:{SECRET}@tcp(db:3306)/k3s"),
        ("datastore-endpoint", f"host=db password={SECRET}"),
        ("datastore-endpoint", f"nats://{SECRET}@one,nats://two,nats://me:{SECRET}@three"),
        ("datastore-endpoint", f"one:4222,nats://{SECRET}@two"),
        ("datastore-endpoint", f"postgres://me:{SECRET},x://y@db/k3s"),
        ("datastore-endpoint", f"postgres://db/k3s?pwd={SECRET}"),
        ("datastore-endpoint", f"postgres://db/k3s?pwd=x@{SECRET}"),
        ("datastore-endpoint", f"postgres://db/k3s#{SECRET}"),
        ("datastore-endpoint", f"postgres://me:{SECRET}"),
        ("datastore-endpoint", f"sqlserver://db;password={SECRET}"),
        ("url", f"https://{SECRET}:x-oauth-basic@charts.example"),
        ("url", f"https://hooks.example/services/{SECRET}"),
        ("rawArgs", [f"--auth {SECRET}", f"--auth={SECRET}", SECRET]),
        ("extraArgs", [{"name": "auth", "value": SECRET}]),
        ("repositories", [{"name": "private", "username": SECRET, "password": SECRET}]),
        ("charts", [{"name": "shop", "values": {"db": SECRET}}]),
        ("kubeadm.cluster.apiServer.extraEnvs", [{"name": "KMS_FILE", "value": SECRET}]),
        ("spec.env.KMS_MODE", SECRET),
        ("containers", [{"env": [{"name": "MODE", "value": SECRET}]}]),
    ],
)
def test_anything_else_is_hidden(name: str, value: object) -> None:
    assert SECRET not in shown_value(name, value)


def test_a_number_is_hidden_as_a_password_or_a_variable() -> None:
    assert shown_value("password", 1234) == shown_value("hsm-pin", "1234") == "***"
    assert shown_value("extraEnvs", [{"name": "A", "value": "1"}]) == '[{"name": "A", "value": "***"}]'


@given(st.text("a1:/@?#&=,% ", max_size=6), st.text("a1:/@?#&=,% ", max_size=6), st.sampled_from(["postgres", "nats"]))
def test_a_password_is_hidden_whatever_it_contains(before: str, after: str, scheme: str) -> None:
    url = f"{scheme}://me:{before}{SECRET}{after}@db:1/k3s"
    assert SECRET not in shown_value("datastore-endpoint", f"{url},{url}")
