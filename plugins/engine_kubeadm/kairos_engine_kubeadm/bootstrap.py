"""Runs kubeadm to create, join or leave a cluster, and saves its progress on disk."""

from __future__ import annotations

import json
import logging
import shutil
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import replace
from pathlib import Path

from kairos_core import ClusterObjects, EngineError, NodePlan
from kairos_core.system.files import is_present, sync_to_disk
from kairos_engine_kubeadm import etcd, paths
from kairos_engine_kubeadm.cluster_settings import GENERATED
from kairos_engine_kubeadm.configuration import init_config, join_config
from kairos_engine_kubeadm.membership import Action, FoundFiles, Membership, check_is_ours, next_action
from kairos_engine_kubeadm.programs import kubectl_command, require, run_kubeadm
from kairos_engine_kubeadm.reset import reset_node
from kairos_engine_kubeadm.settings import KubeadmSettings
from kairos_engine_kubeadm.tokens import JoinSecrets, ca_hash_of
from kairos_sdk.datastore.operations import datastore_errors
from kairos_sdk.engine.teardown import delete_data
from kairos_sdk.host.blocking import finish_in_thread
from kairos_sdk.host.data_directory import DataDirectory, move_content, old_data_behind
from kairos_sdk.host.trees import delete_tree
from kairos_sdk.service.definition import File
from kairos_sdk.service.installed_files import Disk
from kairos_sdk.service.supervisor import run_program

_RECORD = f"{paths.HOME.state}/membership.json"
_USERS_FILES = f"{paths.HOME.state}/kept-pki"
_KUBECONFIGS = ("admin", "super-admin", "kubelet", "bootstrap-kubelet", "controller-manager", "scheduler")
_OWN = ("etcd", "snap", "wal")  # in the directories of the keys and of etcd's member
_KEYS = (f"{paths.PKI}/*", f"{paths.KUBELET}/pki", *(f"/etc/kubernetes/{name}.conf" for name in _KUBECONFIGS))
_CONFIG = f"--config={paths.KUBEADM_CONFIG}"
_log = logging.getLogger(__name__)


class Bootstrap:
    """Runs kubeadm init, join and reset on this machine. Its methods raise EngineError."""

    def __init__(self, disk: Disk, settings: KubeadmSettings) -> None:
        self._disk = disk
        self._settings = settings
        self._etcd_data = f"{settings.etcd_directory}/member"

    def record(self) -> Membership | None:
        """Return the saved state of this machine's cluster membership, or None if kubeadm has not run here."""
        text = self._disk.read(_RECORD)
        try:
            return None if text is None else Membership.decode(text)
        except ValueError, TypeError:
            raise EngineError(
                f"{_RECORD} cannot be read. Restore it, or erase Kubernetes on this machine: kairos leave --force"
            ) from None

    def save(self, record: Membership) -> None:
        self._disk.write(File(_RECORD, record.encode()))

    def next_action(self, plan: NodePlan, secrets: JoinSecrets) -> Action:
        """Decide whether kubeadm must create a cluster, join a cluster, or do nothing on this machine."""
        return next_action(plan, secrets, self.record(), self._found())

    def check_is_ours(self) -> None:
        """Raise EngineError if this machine is in a cluster that Kairos did not set up."""
        check_is_ours(self.record(), self._found())

    def _found(self) -> FoundFiles:
        return FoundFiles(
            has_kubeconfig=is_present(self._disk.path(paths.KUBELET_KUBECONFIG)),
            has_etcd_data=is_present(self._disk.path(self._etcd_data)),
            etcd_directory=self._settings.etcd_directory,
        )

    async def leave_etcd_after_failed_join(self, plan: NodePlan, secrets: JoinSecrets, hosts: Sequence[str]) -> None:
        """Remove the etcd member of an unfinished join, through the other masters' `hosts`. Call it before `prepare`.

        The member may already have a vote. If it stopped first, a cluster of two would never have a quorum again.
        """
        record = self.record()
        if record is None or record.is_complete or not record.is_master or not record.is_same_cluster(secrets):
            return
        await run_kubeadm(self._disk, "version")  # waits for a join that a killed agent has left running
        if self._found().has_etcd_data and all(map(self._disk.read, paths.ETCD_CLIENT)):
            await etcd.remove_member(self._disk, hosts, plan.node_name, [record.address])

    async def prepare(self, plan: NodePlan, secrets: JoinSecrets) -> None:
        """Clean up after the previous kubeadm run, and save the state of the new run. Stop the kubelet first.

        The data and keys of a master are renamed, not deleted.
        """
        before = self.record()
        known = before.ca_hash if before is not None and before.is_same_cluster(secrets) else ""
        if before is not None:
            if plan.role.is_master:
                await finish_in_thread(self._copy_users_files, paths.PKI, _USERS_FILES)
            if before.is_master and before.is_complete:
                for name in (self._etcd_data, paths.PKI):
                    if kept := await finish_in_thread(self._retire, name):
                        _log.warning("the files of this machine's previous control plane are kept in %s", kept)
            await self._reset()
        if plan.role.is_master:
            await finish_in_thread(self._copy_users_files, _USERS_FILES, paths.PKI)
        delete_tree(self._disk.path(_USERS_FILES), ignore_errors=True)
        self._disk.remove(paths.KUBELET_KEYS)
        address = plan.attachment.node_ip or ""
        membership = Membership(
            is_master=plan.role.is_master,
            address=address,
            ca_hash=secrets.ca_hash or known,
            secret=secrets.secret if plan.role.is_master else "",
            revocations=plan.revocations,
        )
        await finish_in_thread(self.save, membership)

    def _retire(self, name: str) -> Path | None:
        """Set a directory aside. Nothing may stay on a disk that is attached there, since a reset empties it."""
        kept = self._disk.retire(name, _OWN)
        path = self._disk.path(name)
        with datastore_errors(f"keep the files in {name}"):
            for link in sorted(path.parent.glob(f"{path.name}.until-*")):
                for old in filter(Path.exists, old_data_behind(link)):
                    move_content(old, kept := link.with_name(f"{link.name}-moved"))
                    link.unlink()
        return kept

    def _copy_users_files(self, source: str, target: str) -> None:
        """Copy the files that a user has put beside kubeadm's keys, such as encryption keys. A reset deletes them."""
        top = self._disk.path(source)
        with datastore_errors(f"keep the files in {paths.PKI}"):
            for name in [path.relative_to(top) for path in top.rglob("*") if path.is_file()]:
                if not GENERATED.fullmatch(f"{paths.PKI}/{name}"):
                    copy = self._disk.path(target) / name
                    copy.parent.mkdir(0o700, parents=True, exist_ok=True)
                    shutil.copy2(top / name, copy)
                    sync_to_disk(copy, copy.parent)

    async def init(self, plan: NodePlan, secrets: JoinSecrets) -> None:
        await self._write_init_config(plan, secrets)
        await run_kubeadm(self._disk, "init", _CONFIG, "--skip-token-print", "--skip-certificate-key-print")
        await finish_in_thread(self._finish)

    async def init_with_data(
        self, plan: NodePlan, secrets: JoinSecrets, create_data: Callable[[], Awaitable[None]]
    ) -> None:
        """Run `kubeadm init` with the keys and the data of a restored cluster.

        The callback `create_data` starts the kubelet, and creates etcd's data.

        The add-ons, CoreDNS and kube-proxy, stay as they are in that data.
        """
        await self._write_init_config(plan, secrets)
        for phase in (("preflight",), ("certs", "all"), ("kubeconfig", "all")):
            await run_kubeadm(self._disk, "init", "phase", *phase, _CONFIG)
        await create_data()
        skipped = "--skip-phases=preflight,certs,kubeconfig,kubelet-start,addon"
        await run_kubeadm(self._disk, "init", _CONFIG, skipped, "--skip-token-print", "--skip-certificate-key-print")
        await finish_in_thread(self._finish)

    async def prepare_join(self, plan: NodePlan, secrets: JoinSecrets) -> None:
        """Write kubeadm's configuration. A master also gets the cluster's keys, and makes room for itself."""
        record = self.record()
        secrets = replace(secrets, ca_hash=record.ca_hash) if record else secrets
        await finish_in_thread(self._disk.write, File(paths.KUBEADM_CONFIG, join_config(plan, self._settings, secrets)))
        if plan.role.is_master:
            await self._remove_own_etcd_member(plan)
            await self._report_stopped_kubelet(plan.node_name)

    async def join(self) -> None:
        """Run `kubeadm join`, after `prepare_join`."""
        await run_kubeadm(self._disk, "join", _CONFIG)
        await finish_in_thread(self._finish)

    async def upload_certificates(self, plan: NodePlan, secrets: JoinSecrets) -> None:
        """Upload the cluster's keys, encrypted, to a Secret for joining masters. The Secret expires after two hours."""
        await self._write_init_config(plan, secrets)
        flags = ("--upload-certs", "--skip-certificate-key-print", _CONFIG)
        await run_kubeadm(self._disk, "init", "phase", "upload-certs", *flags)

    async def erase(self, etcd_directory: str = "") -> None:
        """Delete the Kubernetes containers and data if Kairos set them up. The caller must stop the kubelet first.

        `etcd_directory` is the one that was in use, which an inherited setting may have chosen.
        The cluster's keys are deleted even if the reset fails.
        """
        etcd_directory = etcd_directory or self._settings.etcd_directory
        self._etcd_data = f"{etcd_directory}/member"
        # The data of earlier control planes, and of an interrupted restore, contains the cluster's keys and Secrets.
        secrets = [
            f"{self._etcd_data}.until-*",
            f"{paths.PKI}.until-*",
            f"{etcd_directory}/kairos-restore",
            _USERS_FILES,
            paths.KUBEADM_CONFIG,
        ]
        try:
            if is_present(self._disk.path(_RECORD)):
                secrets += [*_KEYS, self._etcd_data, f"{paths.UPGRADE_COPIES}/kubeadm-*"]
                await self._reset()
        finally:
            await self._delete(secrets)
        for name in (paths.KUBEADM_LOG, paths.JOINED_SERVER, paths.KUBELET_KEYS, _RECORD):
            self._disk.remove(name)

    async def _remove_own_etcd_member(self, plan: NodePlan) -> None:
        """Remove this node's stale etcd member (after data loss or a failed join), as kubeadm needs a healthy etcd."""
        for phase in ("download-certs", "certs", "kubeconfig"):
            await run_kubeadm(self._disk, "join", "phase", "control-plane-prepare", phase, _CONFIG)
        cluster = ClusterObjects(self._disk.read(paths.ADMIN_KUBECONFIG) or "", owner="kairos")
        labelled = await cluster.list("Pod", "component=etcd,tier=control-plane")
        pods = [pod for pod in labelled if pod["metadata"]["namespace"] == "kube-system"]
        hosts = [pod.get("status", {}).get("hostIP") for pod in pods if pod["spec"]["nodeName"] != plan.node_name]
        await etcd.remove_member(self._disk, [*filter(None, hosts)], plan.node_name, [plan.attachment.node_ip or ""])

    async def _report_stopped_kubelet(self, node_name: str) -> None:
        """Mark this machine's Node as not ready, which Kubernetes would notice only after about a minute.

        kubeadm refuses the name of a ready Node. Deleting the Node would lose its labels and its pod subnet.
        """
        kubectl = kubectl_command(self._disk)
        node = f"node/{node_name}"
        if (await run_program(*kubectl, "get", node, "--ignore-not-found", "--output=name"))[1].strip():
            ready = {"type": "Ready", "status": "False", "reason": "Rejoining", "message": "joining as a master"}
            patch = json.dumps({"status": {"conditions": [ready]}})
            await run_program(*kubectl, "patch", node, "--subresource=status", f"--patch={patch}")

    async def _write_init_config(self, plan: NodePlan, secrets: JoinSecrets) -> None:
        version = await kubeadm_version(require("kubeadm", self._disk.root))
        await finish_in_thread(
            self._disk.write, File(paths.KUBEADM_CONFIG, init_config(plan, self._settings, secrets, version))
        )

    def _finish(self) -> None:
        record = self.record()
        assert record is not None
        self.save(replace(record, ca_hash=ca_hash_of(self._disk.read(paths.CA_CERTIFICATE) or ""), is_complete=True))
        if record.is_master:
            self._disk.write(File(paths.ETCD_EXPECTED, ""))

    async def _reset(self) -> None:
        await reset_node(self._disk)
        if (member := self._disk.path(self._etcd_data)).is_symlink():  # the link must stay
            with datastore_errors(f"empty {member}"):
                await finish_in_thread(DataDirectory(member, _OWN).clear)
        else:
            await self._delete([self._etcd_data])
        self._disk.remove(paths.ETCD_EXPECTED)

    async def _delete(self, patterns: Sequence[str]) -> None:
        found = [path for pattern in map(self._disk.path, patterns) for path in pattern.parent.glob(pattern.name)]
        member = self._disk.path(self._etcd_data)
        await delete_data(found, own_disks=[member, member / "wal", member / "snap"])


async def kubeadm_version(program: str) -> str:
    """Return kubeadm's version, such as v1.34.3. Raises EngineError."""
    return (await run_program(program, "version", "--output=short"))[1].strip()
