"""Join tokens, and the secrets that are derived from them."""

from dataclasses import replace

import pytest
from hypothesis import given, seed
from hypothesis import strategies as st
from kairos_engine_kubeadm.kubelet import JOURNAL
from kairos_engine_kubeadm.tokens import JoinSecrets, ca_hash_of

from kairos_core import EngineError, Role
from kairos_testing.plans import NETWORKS, plan_of

PLAN = plan_of(Role.CLUSTER_INIT, NETWORKS["vpn"])
MASTER = replace(JoinSecrets.of_plan(PLAN), ca_hash="c" * 64)


def test_the_master_join_token_contains_all_join_secrets():
    assert JoinSecrets.parse(MASTER.master_token().get_secret_value()) == MASTER


def test_a_masters_join_token_is_accepted_as_the_cluster_token():
    assert JoinSecrets.of_plan(replace(PLAN, cluster_token=MASTER.master_token())) == MASTER


def test_the_worker_token_contains_no_master_secret():
    text = MASTER.worker_token(0).get_secret_value()
    assert JoinSecrets.parse(text) == JoinSecrets(bootstrap_token=MASTER.worker_bootstrap_token(0), ca_hash="c" * 64)
    assert not [each for each in (MASTER.secret, MASTER.certificate_key, MASTER.bootstrap_token) if each in text]


def test_revoking_a_machine_changes_the_worker_bootstrap_token_id():
    assert len({MASTER.worker_bootstrap_token(number)[:6] for number in range(50)}) == 50


def test_derived_secrets_stay_the_same_across_kairos_versions():
    assert (MASTER.bootstrap_token, MASTER.worker_bootstrap_token(1), MASTER.certificate_key[:16]) == (
        "00d59a.23e3fc00735dd9e4",
        "bd22aa.3776e6afd51618f5",
        "c366b0b04f178b82",
    )


@seed(1)
@given(
    st.sampled_from(["", "K10abc::server:", "kubeadm1:worker:", f"kubeadm1:master:{'c' * 64}:"]), st.text(max_size=60)
)
def test_a_malformed_join_token_is_rejected_without_being_shown(prefix, rest):
    with pytest.raises(EngineError, match=r"^the master's join token is not for kubeadm\. Set .* all machines\.$"):
        JoinSecrets.parse(prefix + rest)


def test_logs_and_reprs_show_no_secret():
    secrets = (MASTER.secret, MASTER.certificate_key, MASTER.bootstrap_token)
    shown = JOURNAL.blotted(f"--token {secrets[2]} --certificate-key {secrets[1]}", ()) + repr(MASTER)
    assert not [each for each in secrets if each in shown]


def test_a_damaged_ca_certificate_raises_an_engine_error():
    with pytest.raises(EngineError, match="missing or damaged"):
        ca_hash_of("")
