"""Which Kubernetes counts as foreign, and that no engine changes one. Each machine is a directory."""

import json
from dataclasses import replace
from pathlib import Path

import pytest
from kairos_engine_k0s import ControllerSettings, K0sEngine
from kairos_engine_k3s import K3sEngine, ServerSettings
from kairos_engine_k3s.teardown import tear_down
from kairos_engine_kubeadm.engine import KubeadmEngine

from kairos_core import Attachment, EngineError, NodePlan, Role, SecretStr, Snapshot
from kairos_sdk.engine.foreign import Intent, find_foreign
from kairos_sdk.service.definition import MARK

K3S = "var/lib/rancher/k3s"
UNITS = "etc/systemd/system"
RECORD = "var/lib/kairos/engine_k3s/state.json"
SERVER = {f"{K3S}/server/db/state.db": "objects", f"{K3S}/server/token": "theirs", f"{K3S}/data/current/k3s": ""}
AGENT = {f"{K3S}/agent/kubelet.kubeconfig": ""}
K0S = {"var/lib/k0s/pki/admin.conf": "", "var/lib/k0s/etcd/member/snap/db": ""}
KUBEADM = {"etc/kubernetes/kubelet.conf": "", "etc/kubernetes/pki/etcd/healthcheck-client.crt": ""}
RKE2 = {"var/lib/rancher/rke2/agent/kubelet.kubeconfig": ""}
ELSEWHERE = {"srv/cluster/server/db/etcd/member/snap/db": ""}
KAIROS_OS = {
    "etc/kairos-release": "",
    "usr/bin/k3s": "",
    f"{UNITS}/k3s.service": "[Service]\nEnvironmentFile=-/etc/sysconfig/%N\nExecStart=/usr/bin/k3s server\n",
    f"{UNITS}/k3s-agent.service": "[Service]\nExecStart=/usr/bin/k3s agent\n",
}
PLAN = NodePlan(Role.MASTER, "home", Attachment(node_ip="192.0.2.1"), cluster_token=SecretStr("0" * 64))
ALONE = replace(PLAN, cluster_token=None)


def write(root: Path, files: dict[str, str]) -> None:
    """Create files. A text that begins with an arrow makes a link."""
    for name, text in files.items():
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        if text.startswith("->"):
            (root / name).symlink_to(text[2:])
        else:
            (root / name).write_text(text)


def tree(root: Path) -> dict[Path, str]:
    return {path: path.read_text() if path.is_file() else "" for path in root.rglob("*")}


def process(command: str, network: str = "net:[1]") -> dict[str, str]:
    return {"proc/self/ns/net": "->net:[1]", "proc/7/ns/net": f"->{network}", "proc/7/cmdline": command}


def unit(name: str, command: str) -> dict[str, str]:
    """Return the files of an enabled unit."""
    return {
        f"{UNITS}/{name}.service": f"[Service]\nExecStart={command}\n",
        f"{UNITS}/multi-user.target.wants/{name}.service": f"->../{name}.service",
    }


FOREIGN = {
    "a stopped server": (SERVER, "k3s"),
    "a stopped agent": (AGENT, "k3s"),
    "a server with an external database": ({f"{K3S}/server/token": ""}, "k3s"),
    "the installer's quoting": (
        ELSEWHERE | unit("k3s-home", "/usr/local/bin/k3s \\\n  server \\\n\t'--data-dir' \\\n\t'/srv/cluster' \\"),
        "k3s",
    ),
    "a unit of any name": (ELSEWHERE | unit("cluster", "/opt/k3s-arm64 server -d /srv/cluster/"), "k3s"),
    "a drop-in": (
        ELSEWHERE | KAIROS_OS | {f"{UNITS}/k3s.service.d/a.conf": "ExecStart=k3s server --data-dir=/srv/cluster"},
        "k3s",
    ),
    "a file of variables": (ELSEWHERE | KAIROS_OS | {"etc/sysconfig/k3s": 'K3S_DATA_DIR="/srv/cluster"'}, "k3s"),
    "config.yaml.d": (ELSEWHERE | {"etc/rancher/k3s/config.yaml.d/a.yaml": "data-dir: /srv/cluster"}, "k3s"),
    "another config file": (
        ELSEWHERE | unit("k3s", "k3s server --config /etc/a.yaml") | {"etc/a.yaml": '"data-dir": "/srv/cluster"'},
        "k3s",
    ),
    "OpenRC": (
        ELSEWHERE | {"etc/init.d/kube": 'command="/usr/bin/k3s"\ncommand_args="server --data-dir /srv/cluster"'},
        "k3s",
    ),
    "a linked server": ({f"{K3S}/server": "->../../../../srv/cluster/server", f"{K3S}/data/a": ""} | ELSEWHERE, "k3s"),
    "started by hand": (process("/usr/local/bin/k3s server\0\0\0"), "k3s"),
    "handed back": (SERVER | unit("k3s", "k3s server") | {"var/lib/kairos/identity": ""}, "k3s"),
    "beside a download of Kairos": (SERVER | {RECORD: '{"files": [], "program": "/usr/local/bin/k3s"}'}, "k3s"),
    "upstream's provider": (SERVER | KAIROS_OS, "k3s"),
    "k0s": (K0S, "k0s"),
    "k0s elsewhere": ({"srv/k/kubelet.conf": ""} | unit("k0sworker", "/bin/k0s worker --data-dir=/srv/k"), "k0s"),
    "RKE2": (RKE2, "RKE2"),
    "MicroK8s": (process("/snap/microk8s/1/kubelite\0--start-control-plane\0"), "MicroK8s"),
    "kubeadm": (KUBEADM, "kubelet"),
    "a kubelet of another tool": (process("/bin/kubelet\0--kubeconfig=/srv/k\0") | {"srv/k": ""}, "kubelet"),
}

FREE = {
    "nothing": {},
    "the Kairos OS": KAIROS_OS,
    "converted by the manual": KAIROS_OS
    | {f"{K3S}.old/server/token": "", "etc/rancher/k3s/k3s.yaml": "", "var/lib/kubelet/cpu_manager_state": ""},
    "k3s that has never started": unit("k3s", "k3s server")
    | {f"{K3S}/{name}": "" for name in ("data/current/k3s", "agent/images/a.tar", "server/manifests/a.yaml")},
    "what a removal keeps": {f"{K3S}/storage/pvc/a": "", f"{K3S}/server/db/snapshots/a": "", "etc/rancher/node/a": ""},
    "a linked directory after a removal": {f"{K3S}/server": "->../../../../srv/cluster/server"} | ELSEWHERE,
    "a comment": ELSEWHERE | {"etc/rancher/k3s/config.yaml": "# data-dir: /srv/cluster"},
    "a masked unit": {f"{UNITS}/k3s.service": "->/dev/null"},
    "k3s as a client": process("k3s\0kubectl\0logs\0server\0"),
    "k3s in a container": process("/bin/k3s\0server\0", "net:[2]"),
    "a packaged kubelet without a cluster": process("/usr/bin/kubelet\0--kubeconfig=/etc/kubernetes/kubelet.conf\0"),
    "a recorded service": SERVER | RKE2 | {RECORD: '{"files": [], "service": "k3s"}'},
    "an interrupted restore": SERVER | {RECORD: json.dumps({"files": [], "data_directory": f"/{K3S}"})},
    "a record of a newer Kairos": SERVER | {RECORD: '{"files": [], "new": 1}'},
    "a damaged record": SERVER | {RECORD: "\0\0", f"{UNITS}/k3s.service": MARK},
    "no record, and a unit that the OS replaced": SERVER | KAIROS_OS | {f"{UNITS}/k3s.service.d/00-kairos.conf": MARK},
    "no record, with OpenRC": AGENT | {"etc/init.d/k3s-agent": MARK},
    "no record, and no init system": AGENT | {"etc/rancher/k3s/k3s-agent.env": MARK},
    "the k0s of another engine": K0S
    | process("/var/lib/k0s/bin/kubelet\0--kubeconfig=/var/lib/k0s/pki/admin.conf\0")
    | {"var/lib/kairos/engine_k0s/state.json": '{"files": [], "service": "k0scontroller"}'},
}


@pytest.mark.parametrize(("files", "name"), FOREIGN.values(), ids=FOREIGN)
def test_a_kubernetes_of_somebody_else_is_found(tmp_path, files, name):
    write(tmp_path, files)
    found = find_foreign(tmp_path, Intent("k3s", f"/{K3S}"))
    assert found.name == name
    assert ("kairos deploy --adopt HOST..." in found.remedy) == (name == "k3s")


@pytest.mark.parametrize("files", FREE.values(), ids=FREE)
def test_other_machines_are_free_for_the_engine(tmp_path, files):
    write(tmp_path, files)
    assert find_foreign(tmp_path, Intent("k3s", f"/{K3S}")) is None


def test_an_engine_of_a_third_party_is_not_judged(tmp_path):
    write(tmp_path, RKE2)
    assert find_foreign(tmp_path, Intent("rke2")) is None


ENGINES = {"k3s": K3sEngine, "k0s": K0sEngine, "kubeadm": KubeadmEngine}


@pytest.mark.parametrize("files", [SERVER, K0S, KUBEADM, RKE2], ids=["k3s", "k0s", "kubeadm", "rke2"])
@pytest.mark.parametrize("name", ENGINES)
async def test_no_operation_of_an_engine_changes_a_foreign_kubernetes(tmp_path, name, files):
    write(tmp_path, files | {"usr/local/bin/k3s": "theirs", "usr/local/bin/kubectl": "->./k3s"})
    before = tree(tmp_path)
    engine = ENGINES[name](root=tmp_path)
    snapshot = Snapshot(engine=name, version="v1.34.3", kind="etcd", cluster_uid="uid", node_name="home")
    refused = (
        lambda: engine.apply(PLAN),
        lambda: engine.apply(ALONE),
        lambda: engine.datastore().restore(tmp_path, snapshot, PLAN),
        lambda: engine.upgrader().stage("v1.34.3", {"images.tar": tmp_path / "usr/local/bin/k3s"}),
        lambda: engine.upgrader().switch("v1.34.3"),
    )
    for operation in refused:
        with pytest.raises(EngineError, match="that Kairos did not set up"):
            await operation()
    for operation in (
        lambda: engine.datastore().snapshot(tmp_path / "snapshot"),
        lambda: engine.datastore().final_snapshot(tmp_path / "snapshot"),
        engine.certificates().renew,
        engine.drainer,
    ):
        with pytest.raises(EngineError):
            await operation()
    assert (await engine.foreign_kubernetes([PLAN])).code == "foreign-kubernetes"
    assert await engine.service() is None
    assert engine.etcd_credentials() is None
    await engine.datastore().stop_api()
    await engine.remove()
    assert tree(tmp_path) == before


async def test_the_data_directory_in_the_settings_is_checked_too(tmp_path):
    write(tmp_path, ELSEWHERE)
    engine = K3sEngine(ServerSettings(args=("--data-dir=/srv/cluster",)), root=tmp_path)
    assert "/srv/cluster/server" in (await engine.foreign_kubernetes([PLAN])).message


IN_VPN = replace(ALONE, attachment=Attachment("kairos0", "10.1.0.1", carries_pods=True))
RUNNING = process("k3s server")


@pytest.mark.parametrize(
    ("files", "plan", "is_described"),
    [
        (SERVER | RUNNING | unit("k3s", "k3s server"), ALONE, True),
        (SERVER | RUNNING | KAIROS_OS, ALONE, True),
        (SERVER, ALONE, True),
        (SERVER, PLAN, False),
        (SERVER, IN_VPN, False),
        (AGENT, ALONE, False),
        (SERVER | RUNNING, ALONE, False),
        (SERVER | unit("k3s-home", "k3s server"), ALONE, False),
        (ELSEWHERE | unit("k3s", "k3s server -d /srv/cluster"), ALONE, False),
        (SERVER | K0S, ALONE, False),
    ],
)
async def test_without_a_token_the_engine_runs_only_the_k3s_that_its_settings_describe(
    tmp_path, files, plan, is_described
):
    write(tmp_path, files)
    engine = K3sEngine(ServerSettings(enabled=True), root=tmp_path)
    assert (await engine.foreign_kubernetes([plan]) is None) == is_described


async def test_without_a_token_the_engine_runs_the_k0s_that_its_settings_describe(tmp_path):
    write(tmp_path, K0S | unit("k0scontroller", "k0s controller"))
    assert await K0sEngine(ControllerSettings(enabled=True), root=tmp_path).foreign_kubernetes([ALONE]) is None


async def test_the_removal_of_k3s_spares_the_kubelet_of_a_later_installation(tmp_path):
    own = {RECORD: '{"files": [], "service": "k3s"}'}
    write(tmp_path, SERVER | own | KUBEADM | {"var/lib/kubelet/config.yaml": "theirs"})
    await tear_down(tmp_path, f"/{K3S}")
    assert not (tmp_path / K3S).exists()
    assert (tmp_path / "var/lib/kubelet/config.yaml").read_text() == "theirs"


@pytest.mark.parametrize("name", ["k0s", "kubeadm"])
async def test_no_reset_runs_beside_a_running_foreign_kubernetes(tmp_path, name):
    record = json.dumps({"files": [], "service": "own", "data_directory": "/srv/own"})
    write(tmp_path, SERVER | RUNNING | {f"var/lib/kairos/engine_{name}/state.json": record})
    with pytest.raises(EngineError, match="stop it first"):
        await ENGINES[name](root=tmp_path).remove()
