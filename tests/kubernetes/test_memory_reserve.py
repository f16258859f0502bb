"""Which nodes keep memory back from pods, how much, and which choices of the user replace that."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kairos_core import Severity
from kairos_sdk.engine.kubelet_memory import KubeletOptions
from kairos_sdk.engine.memory_reserve import MemoryReserve, ReserveSettings, reserve_size
from kairos_sdk.service.apply import WantedService, converge_service
from kairos_sdk.service.definition import File, Home
from kairos_sdk.service.installed_files import Disk
from kairos_testing.supervisors import FakeSupervisor

HOME = Home(state="/state", settings="/settings")
KUBECONFIG = "/data/kubelet.kubeconfig"
DEFAULT = "system-reserved=memory=400Mi"
NOTHING = KubeletOptions()


@pytest.fixture
def disk(tmp_path):
    disk = Disk(HOME, tmp_path)
    disk.write(File("/proc/meminfo", "MemTotal:         927000 kB\n"))
    return disk


def reserve_of(disk, enabled=None):
    return MemoryReserve(disk, HOME, ReserveSettings(enabled=enabled))


def flag_of(disk, kubelet=NOTHING, enabled=None):
    return reserve_of(disk, enabled).flag(kubelet, KUBECONFIG, has_control_plane=False)


async def run_kubernetes(disk, *, is_older=False, enabled=None):
    """Install a service as an engine does, or as one did before there was a reserve."""
    marker = () if is_older else reserve_of(disk, enabled).files(KUBECONFIG)
    wanted = WantedService(name="engine", read_at_start=(), read_later=marker, data_directory="/data")
    await converge_service(FakeSupervisor(), disk, wanted)
    disk.write(File(KUBECONFIG, ""))


@pytest.mark.parametrize(
    ("total", "worker", "master"),
    [(200, 0, 0), (420, 192, 192), (905, 400, 448), (1846, 512, 896), (3793, 640, 1280), (7810, 768, 1536)],
)
def test_the_released_sizes_stay_because_an_upgrade_must_not_change_them(total, worker, master):
    assert reserve_size(total, has_control_plane=False) == worker
    assert reserve_size(total, has_control_plane=True) == master


@given(st.integers(0, 1 << 22), st.booleans())
def test_pods_get_at_least_half_and_the_kubelet_has_room_for_its_eviction_threshold(total, has_control_plane):
    size = reserve_size(total, has_control_plane=has_control_plane)
    assert size <= total / 2
    assert size == 0 or size + 100 < total


async def test_a_new_node_gets_a_reserve_and_keeps_it(disk):
    assert flag_of(disk) == DEFAULT
    await run_kubernetes(disk)
    await run_kubernetes(disk)
    assert flag_of(disk) == DEFAULT
    assert not reserve_of(disk).examine(NOTHING, KUBECONFIG)


async def test_an_upgraded_node_gets_only_a_note(disk):
    await run_kubernetes(disk, is_older=True)
    await run_kubernetes(disk)
    assert flag_of(disk) is None
    [note] = reserve_of(disk).examine(NOTHING, KUBECONFIG)
    assert (note.verdict, note.code) == (Severity.NOTE, "memory-not-reserved")
    assert "can kill running pods at once" in note.remedy


async def test_the_setting_gives_an_upgraded_node_a_reserve_until_it_is_unset(disk):
    await run_kubernetes(disk, is_older=True)
    await run_kubernetes(disk, enabled=True)
    assert flag_of(disk, enabled=True) == DEFAULT
    assert not reserve_of(disk, enabled=True).examine(NOTHING, KUBECONFIG)
    assert flag_of(disk) is None


@pytest.mark.parametrize("is_older", [False, True])
async def test_a_node_whose_reserve_is_turned_off_has_no_reserve_and_no_note(disk, is_older):
    await run_kubernetes(disk, is_older=is_older, enabled=False)
    assert flag_of(disk, enabled=False) is None
    assert not reserve_of(disk, enabled=False).examine(NOTHING, KUBECONFIG)


async def test_an_upgrade_after_going_back_brings_no_reserve_back(disk):
    await run_kubernetes(disk)
    await run_kubernetes(disk, is_older=True)
    assert flag_of(disk) is None


@pytest.mark.parametrize("is_older", [False, True])
@pytest.mark.parametrize("name", ["state.json", "reserves-memory"])
@pytest.mark.parametrize("is_lost", [False, True])
async def test_a_lost_or_damaged_file_changes_nothing(disk, is_older, name, is_lost):
    await run_kubernetes(disk, is_older=is_older)
    before = flag_of(disk)
    file = disk.path(f"/state/{name}")
    if is_lost:
        file.unlink(missing_ok=True)
    elif file.exists():
        file.write_bytes(bytes(100))
    assert flag_of(disk) == before


async def test_a_removal_after_a_lost_record_leaves_no_marker(disk):
    await run_kubernetes(disk)
    for record in disk.path("/state").glob("*state.json*"):
        record.unlink()
    await run_kubernetes(disk)
    disk.remove_installed()
    assert not list(disk.path("/state").glob("reserves-memory*"))


def test_a_kubernetes_that_kairos_has_not_installed_gets_no_reserve(disk):
    disk.write(File(KUBECONFIG, ""))
    assert flag_of(disk) is None


def test_a_new_machine_that_takes_a_restore_gets_a_reserve(disk):
    disk.remember(data_directory="/data")
    disk.write(File(KUBECONFIG, ""))
    assert flag_of(disk) == DEFAULT


async def test_the_reserve_follows_a_card_into_a_smaller_machine(disk):
    await run_kubernetes(disk)
    disk.write(File("/proc/meminfo", "MemTotal: 430000 kB\n"))
    assert flag_of(disk) == "system-reserved=memory=192Mi"


@pytest.mark.parametrize(
    "words",
    [
        "--system-reserved=memory=0",
        "--system-reserved=",
        "--system-reserved cpu=1,memory=1Gi",
        "--system_reserved=memory=1Gi",
        "--system-reserved+=memory=1Gi",
        "--kube-reserved=cpu=50m,memory=300Mi,ephemeral-storage=1Gi",
        "--kube-reserved=cpu=1 --system-reserved=cpu=1",
        "--eviction-hard=nodefs.available<5%,memory.available<512Mi",
        "--eviction-soft=memory.available<10%",
        "--reserved-memory=0:memory=100Mi",
        "--enforce-node-allocatable=pods,system-reserved",
    ],
)
async def test_a_flag_of_the_user_replaces_the_reserve_and_the_note(disk, words):
    kubelet = KubeletOptions(words=words.split())
    assert flag_of(disk, kubelet) is None
    assert flag_of(disk, kubelet, enabled=True) is None
    await run_kubernetes(disk, is_older=True)
    assert not reserve_of(disk).examine(kubelet, KUBECONFIG)


@pytest.mark.parametrize("flag", ["--config=/etc/kubelet/a/own.conf", "--config-dir=/etc/kubelet"])
@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("systemReserved: {memory: 1Gi}", None),
        ('{"kubeReserved": {"memory": "1Gi"}}', None),
        ("evictionHard: {memory.available: 200Mi}", None),
        ("evictionHard: {nodefs.available: 5%}\nenforceNodeAllocatable: [pods]\nreservedMemory: []", DEFAULT),
        ("# systemReserved: {memory: 1Gi}", DEFAULT),
        ("systemReserved: {cpu: 500m}", "kube-reserved=memory=400Mi"),
        ("[not: yaml", DEFAULT),
    ],
)
def test_the_configuration_files_of_the_kubelet_count_too(disk, flag, text, expected):
    disk.write(File("/etc/kubelet/a/own.conf", text))
    assert flag_of(disk, KubeletOptions(words=[flag])) == expected


def test_a_reserve_of_cpu_time_is_kept_beside_that_of_memory(disk):
    assert flag_of(disk, KubeletOptions(words=["--system-reserved=cpu=250m"])) == "kube-reserved=memory=400Mi"
    assert flag_of(disk, KubeletOptions(words=["--kube-reserved=cpu=250m"])) == DEFAULT
