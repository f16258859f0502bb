"""The effect of a restore or a move on the kubeconfigs that `kairos get-kubeconfig --user` has issued."""

import asyncio
from contextlib import nullcontext
from dataclasses import dataclass, replace
from types import SimpleNamespace

import pytest
from click.testing import CliRunner
from hypothesis import given
from hypothesis import strategies as st
from kairos_fleet.recovery import colleagues
from kairos_fleet.recovery.choices import Machine
from kairos_fleet.recovery.colleagues import Colleagues
from kairos_fleet.restore.accounts import PREFIX, list_accounts, read_records, revoke_again

from kairos_app.api.client import ApiClient
from kairos_app.cli import kairos
from kairos_core import ClusterObjects, SecretStr, with_server
from kairos_testing.control import fake_machine
from kairos_testing.k3s.in_process import api_server
from kairos_testing.served import ServedNode, served_node

OLD, NEW = fake_machine(1), fake_machine(2)
KINDS = ("ServiceAccount", "ClusterRoleBinding", "RoleBinding")


@dataclass
class Site:
    """An agent and an API server, whose master is OLD."""

    agent: ServedNode
    kubeconfig: str

    def run(self, *words: str) -> None:
        result = CliRunner().invoke(kairos, [*words, "--api", self.agent.unix], catch_exceptions=False)
        assert result.exit_code == 0, result.output
        assert "did not record" not in result.output

    def issue(self, user: str, *options: str) -> None:
        self.run("get-kubeconfig", "--user", user, *options)

    def backup(self) -> list:
        cluster = ClusterObjects(self.kubeconfig, "kairos-access")
        return [each for kind in KINDS for each in asyncio.run(cluster.owned(kind))]

    def restore(self, backup: list) -> None:
        cluster = ClusterObjects(self.kubeconfig, "kairos-access")
        for each in self.backup():
            asyncio.run(cluster.delete(each["kind"], each["metadata"].get("namespace", ""), each["metadata"]["name"]))
        for each in backup:
            metadata = {key: value for key, value in each["metadata"].items() if key not in ("uid", "resourceVersion")}
            asyncio.run(cluster.apply({**each, "metadata": metadata}))

    def users(self) -> list[str]:
        return sorted(each.user for each in asyncio.run(list_accounts(self.kubeconfig)).values())

    def records(self) -> dict:
        values = ApiClient(self.agent.unix).get("ledger", "values")
        return {key.removeprefix(PREFIX): value for key, value in values.items() if key.startswith(PREFIX)}

    def hand_over(self, master, *, is_restore: bool) -> tuple[str, str]:
        """Return the plan and the report of a command that makes this machine the master."""
        cluster = SimpleNamespace(master_peers=[str(OLD.peer)])
        client = ApiClient(self.agent.unix)
        session = SimpleNamespace(client=client, cluster=cluster, signer=None, waiting=nullcontext)
        before = Colleagues(session)
        plan = Colleagues(session).plan(Machine(peer=str(master.peer), name=master.name))
        cluster.master_peers = [str(master.peer)]
        self.agent.control.direct_config = with_server(self.kubeconfig, master.address)
        return "\n".join(plan), "\n".join(before.settle(is_restore=is_restore))


@pytest.fixture
def site(tmp_path):
    with api_server(tmp_path) as kubeconfig, served_node(tmp_path) as node:
        node.control.config, node.control.direct_config = kubeconfig, with_server(kubeconfig, OLD.address)
        node.control.node = replace(node.control.node, machines=(OLD, NEW))
        yield Site(node, kubeconfig)


def test_without_colleagues_nothing_is_said(site) -> None:
    assert site.hand_over(NEW, is_restore=True) == ("", "")


def test_a_move_names_the_kubeconfigs_with_the_old_masters_address(site) -> None:
    site.issue("alice", "--role", "edit", "--namespace", "default")
    site.issue("bob", "--server", "https://balancer.example:6443")
    plan, report = site.hand_over(NEW, is_restore=False)
    assert plan.endswith("break: alice.")
    assert report.endswith(": kairos get-kubeconfig --user alice --role edit --namespace default > alice.yaml")
    assert "bob" not in report


def test_a_kubeconfig_without_a_record_is_assumed_to_name_the_master(site) -> None:
    site.issue("alice", "--role", "admin")
    for name in site.records():
        ApiClient(site.agent.unix).delete("ledger", "values", PREFIX + name)
    assert site.hand_over(OLD, is_restore=False) == ("", "")
    assert "--user alice --role admin >" in site.hand_over(NEW, is_restore=False)[1]


def test_a_restore_keeps_revocations_and_names_kubeconfigs_that_are_newer_than_the_backup(site) -> None:
    for user in ("kept", "revoked", "renewed"):
        site.issue(user)
    backup = site.backup()
    site.run("access", "revoke", "revoked")
    site.issue("renewed")
    site.issue("late")
    site.restore(backup)
    assert site.users() == ["kept", "renewed", "revoked"]

    plan, report = site.hand_over(OLD, is_restore=True)
    assert site.users() == ["kept"]
    assert plan == "- Revoked kubeconfigs stay revoked: those of renewed, revoked."
    assert [line.split()[3] for line in report.splitlines() if "not in the backup" in line] == ["late", "renewed"]
    assert "gives access to kept." in report


@pytest.mark.parametrize(
    ("operator", "is_signed", "left"), [(None, False, []), (OLD.peer, True, []), (OLD.peer, False, ["alice"])]
)
def test_the_master_revokes_again_without_the_command_unless_a_signature_is_missing(site, operator, is_signed, left):
    site.issue("alice")
    backup = site.backup()
    site.run("access", "revoke", "alice")
    site.restore(backup)
    records = site.records()
    host = SimpleNamespace(operator=operator, kubeconfig=SecretStr(site.kubeconfig), values=lambda _: records)
    host.signed_values = lambda _: records if is_signed else {}
    asyncio.run(revoke_again(host))
    assert site.users() == left


def test_an_unreachable_api_server_gives_a_warning_that_names_the_revoked_users(site, monkeypatch) -> None:
    site.issue("alice")
    site.run("access", "revoke", "alice")
    monkeypatch.setattr(colleagues, "WAIT", 0)
    site.agent.control.config = None
    report = site.hand_over(NEW, is_restore=True)[1]
    assert "were not checked" in report
    assert "revoked kubeconfigs of alice" in report


FIELD = st.one_of(st.booleans(), st.text(), st.none(), st.lists(st.integers()))


@given(st.fixed_dictionaries(dict.fromkeys(("user", "expires", "host", "revoked"), FIELD)))
def test_no_record_takes_back_a_revocation(value) -> None:
    revoked = {"a": {"user": "alice", "expires": "2001-01-01T00:00:00Z", "host": "", "revoked": True}}
    assert read_records({"a": value}, revoked)["a"].is_revoked
    assert read_records(revoked, {"a": value})["a"].is_revoked


def test_a_record_whose_user_name_could_change_a_command_is_ignored() -> None:
    assert not read_records({"a": {"user": "x --role admin", "expires": "", "host": "", "revoked": False}})


def test_a_colleagues_kubeconfig_for_another_cluster_is_neither_revoked_nor_missed(site) -> None:
    elsewhere = {"user": "alice", "expires": "", "host": "192.0.2.9", "revoked": False, "cluster": "south"}
    ApiClient(site.agent.unix).put(elsewhere, "ledger", "values", f"{PREFIX}alice-1")
    assert site.hand_over(NEW, is_restore=True) == ("", "")
    site.issue("alice")
    site.run("access", "revoke", "alice")
    assert {each["cluster"]: each["revoked"] for each in site.records().values()} == {"south": False, "kairos": True}
