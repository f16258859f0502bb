"""What each change takes."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

import pytest
from kairos_engine_k3s import K3sEngine
from kairos_engine_k3s.effects import late_encryption_problem

from kairos_core.interfaces.changes import Effect, MachineChange, SettingChange

VERSION = "v1.36.3+k3s1"
ENCRYPTION = "--secrets-encryption"


def changes(
    before: Mapping[str, Any], after: Mapping[str, Any], *, is_master: bool = True, **more: Any
) -> Sequence[SettingChange]:
    change = MachineChange(before=before, after=after, is_master=is_master, **{"version": VERSION} | more)
    return K3sEngine(root=Path("/nonexistent")).cluster_settings().changes(change)


def of_flags(before: Sequence[str], after: Sequence[str], **more: Any) -> Sequence[SettingChange]:
    return changes({"k3s.args": list(before)}, {"k3s.args": list(after)}, **more)


@pytest.mark.parametrize(
    ("before", "after", "effect", "words"),
    [
        ([], ["--kubelet-arg=max-pods=200"], Effect.RESTART, ""),
        (["--node-label=a=b"], [], Effect.RESTART, "stays on the Node"),
        ([], ["--flannel-backend", "host-gw"], Effect.RESTART_ALL, "may not reach each other"),
        (["--disable-kube-proxy"], [], Effect.RESTART_ALL, ""),
        ([], ["--kube-apiserver-arg=tls-min-version=VersionTLS13"], Effect.RESTART_ALL, ""),
        (["--disable=servicelb"], ["--disable=servicelb,traefik"], Effect.BACKUP, "IngressRoutes"),
        ([], ["--disable=gateway-api-crd"], Effect.BACKUP, "deletes the Helm release of the Gateway API"),
        ([], ["--disable=mesh"], Effect.BACKUP, "deletes the manifest mesh, all its objects"),
        ([], ["--etcd-snapshot-restrictions=all"], Effect.RESTART, ""),
        (["--etcd-snapshot-retention=30"], [], Effect.BACKUP, "deletes its snapshots"),
        (["--misspelt"], [], Effect.RESTART_ALL, ""),
        ([], [ENCRYPTION], Effect.PROCEDURE, "all Secrets are rewritten"),
        ([ENCRYPTION], [f"{ENCRYPTION}=false"], Effect.REFUSAL, "unreadable"),
        ([ENCRYPTION], [ENCRYPTION, f"{ENCRYPTION}-provider=secretbox"], Effect.REFUSAL, "rotate-keys"),
        ([], ["--cluster-cidr=10.50.0.0/16"], Effect.REFUSAL, "created without it"),
        ([], ["--cluster-reset"], Effect.REFUSAL, "kairos restore"),
        (["--cluster-reset"], [], Effect.RESTART, ""),
    ],
)
def test_a_changed_flag_has_its_effect(before: list[str], after: list[str], effect: Effect, words: str) -> None:
    [change] = of_flags(before, after)
    assert change.effect is effect
    assert words in change.consequence


@pytest.mark.parametrize(
    ("before", "after", "shared"),
    [
        (["--disable", "traefik", "--debug"], ["--debug=true", "--disable=traefik"], {}),
        ([], ["--flannel-backend=vxlan", "--disable-kube-proxy=false"], {}),
        ([ENCRYPTION, "--service-cidr=10.99.0.0/16"], [], {}),
        ([], [ENCRYPTION, "--disable=traefik"], {ENCRYPTION: "true", "--disable=traefik": "true"}),
    ],
)
def test_flags_that_leave_the_cluster_as_it_is_are_no_change(before, after, shared) -> None:
    assert of_flags(before, after, shared=shared) == []


@pytest.mark.parametrize(
    ("flag", "effect"), [("--flag-of-a-later-k3s", Effect.RESTART_ALL), ("--later-address=10.0.0.1", Effect.RESTART)]
)
def test_an_unknown_flag_gets_a_backup_and_restarts_all_that_may_read_it(flag: str, effect: Effect) -> None:
    [change] = of_flags([], [flag])
    assert (change.effect, change.needs_backup) == (effect, True)


def test_the_workers_restart_for_a_variable_of_flannel() -> None:
    found = changes({}, {"k3s.env.K3S_FLANNEL_VXLAN_PORT": "4789"})
    assert SettingChange("K3S_FLANNEL_VXLAN_PORT", Effect.RESTART_ALL) in found


def test_a_machine_has_only_the_changes_that_its_k3s_reads() -> None:
    after = {"k3s.args": ["--debug"], "k3s-agent.env.GOGC": "50", "k3s.registries.mirrors.*": {}, "p2p.dns": True}
    assert [each.name for each in changes({}, after)] == ["--debug", "k3s.registries.mirrors.*"]
    assert [each.name for each in changes({}, after, is_master=False)] == [
        "k3s-agent.env.GOGC",
        "k3s.registries.mirrors.*",
    ]


def test_a_changed_secret_is_a_change_that_does_not_show_it() -> None:
    [change] = of_flags(["--etcd-s3-secret-key=first"], ["--etcd-s3-secret-key=second"])
    assert change == SettingChange("--etcd-s3-secret-key", Effect.RESTART)


@pytest.mark.parametrize(
    ("wanted", "command"),
    [("v1.36.4+k3s1", "kairos upgrade kubernetes v1.36.4+k3s1"), ("v1.35.1+k3s1", "kairos rollout undo")],
)
def test_another_version_is_refused_with_its_command(wanted: str, command: str) -> None:
    [change] = changes({}, {"k3s.install.version": wanted}, is_master=False)
    assert change.effect is Effect.REFUSAL
    assert command in change.consequence


def test_the_version_of_the_first_file_may_stay_after_an_upgrade_or_follow_it() -> None:
    pinned = {"k3s.install.version": "v1.35.1+k3s1"}
    assert changes(pinned, pinned) == changes(pinned, {"k3s.install.version": VERSION}) == []


def test_only_a_k3s_with_the_procedure_encrypts_an_existing_cluster() -> None:
    assert all(map(late_encryption_problem, ("v1.32.13+k3s1", "v1.33.9+k3s1", "v1.34.5+k3s1", "v1.35.2+k3s1")))
    assert not any(map(late_encryption_problem, ("v1.33.10+k3s1", "v1.34.6+k3s1", "v1.36.0+k3s1")))
    [change] = of_flags([], [ENCRYPTION], version="v1.34.1+k3s1")
    assert (change.effect, "v1.34.6+k3s1" in change.consequence) == (Effect.REFUSAL, True)
