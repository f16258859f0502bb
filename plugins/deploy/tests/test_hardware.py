"""The step `measure` of remote.sh, and the judgement of its report."""

from __future__ import annotations

import asyncio
import os
import shlex
import subprocess
from pathlib import Path

import pytest
from kairos_deploy.facts import Facts
from kairos_deploy.hardware import UNKNOWN_DISK, find_obstacle, sync_time
from kairos_deploy.ssh import remote_functions

from kairos_sdk.host.hardware import is_on_unfit_medium
from kairos_testing.kubernetes.system_packages import fetch_busybox

FAST = ("writes", "50 15 50 5")
ENOUGH = ("memory-kb", "8000000")

SD = "platform/emmc2bus/fe340000.mmc/mmc_host/mmc0/mmc0:aaaa/block/mmcblk0"
EMMC = "platform/fe330000.mmc/mmc_host/mmc1/mmc1:0001/block/mmcblk1"
STICK = "pci0000:00/0000:00:14.0/usb2/2-1/2-1:1.0/host0/target0:0:0/0:0:0:0/block/sda"
USB_SSD = "pci0000:00/0000:00:14.0/usb2/2-2/2-2:1.0/host1/target1:0:0/1:0:0:0/block/sdb"
HOTPLUG_SSD = "pci0000:00/0000:00:17.0/ata1/host2/target2:0:0/2:0:0:0/block/sdc"
NVME = "pci0000:00/0000:01:00.0/nvme/nvme0/nvme0n1"


def step(call: str, before: str = "", shell: tuple[str, ...] = ("sh",)) -> Facts:
    script = f"{remote_functions()}\n{before}\n{call}"
    output = subprocess.run([*shell, "-s"], input=script, text=True, capture_output=True, check=True).stdout
    return Facts([line.removeprefix("kairos:").partition("=")[::2] for line in output.splitlines()])


def measure(directory: Path, before: str = "", shell: tuple[str, ...] = ("sh",)) -> Facts:
    return step(shlex.join(["measure", str(directory)]), before, shell)


@pytest.mark.parametrize(
    ("memory_kb", "obstacle"),
    [
        (3_884_000, ""),  # a Raspberry Pi 4 with 4 GB
        (3_400_000, ""),  # 4 GB, less a crash kernel and graphics
        (8_050_000, ""),
        (3_020_000, "it has 2.9 GB of memory, and needs 4 GB"),
        (1_890_000, "it has 1.8 GB of memory, and needs 4 GB"),
    ],
)
def test_a_machine_sold_with_4_gb_fits_although_it_reports_less(memory_kb: int, obstacle: str) -> None:
    assert find_obstacle(Facts([("memory-kb", str(memory_kb)), FAST])) == obstacle


@pytest.mark.parametrize(
    ("writes", "obstacle"),
    [
        ("50 50 50 0", ""),
        ("50 90 50 60", ""),  # a slow CPU, which needs 12 ms to start dd
        ("50 4 50 9", ""),
        ("50 130 50 5", "its disk takes 25.0 ms for a write, and etcd needs at most 10 ms"),
        ("1 745 1 0", "its disk takes 7450.0 ms for a write, and etcd needs at most 10 ms"),
    ],
)
def test_only_the_time_of_the_flush_counts(writes: str, obstacle: str) -> None:
    assert find_obstacle(Facts([ENOUGH, ("writes", writes)])) == obstacle


@pytest.mark.parametrize("text", ["", "0 0 0 0", "50 -3 50 1", "nan", "9" * 5000, "²", "\x1b[2J"])
def test_a_report_that_makes_no_sense_means_unknown(text: str) -> None:
    obstacle = find_obstacle(Facts([("memory-kb", text), ("writes", text), ("medium", text)]))
    assert obstacle == f"its memory could not be measured; {UNKNOWN_DISK}"


def test_an_sd_card_is_unfit_even_if_it_passes_the_test() -> None:
    assert "SD card" in find_obstacle(Facts([ENOUGH, FAST, ("medium", "sd-card")]))


@pytest.mark.parametrize("shell", ["sh", "bash"])
def test_a_directory_that_does_not_exist_yet_is_measured_and_not_created(tmp_path: Path, shell: str) -> None:
    measured = measure(tmp_path / "rancher/k3s", shell=(shell,))
    assert int(measured.get("memory-kb")) == os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE") >> 10
    assert sync_time(measured) is not None
    assert list(tmp_path.iterdir()) == []


@pytest.mark.system
async def test_busybox_alone_can_measure_a_machine(tmp_path: Path) -> None:
    busybox = await asyncio.to_thread(fetch_busybox)
    programs = tmp_path / "bin"
    programs.mkdir()
    for name in ("sh", "sed", "dd", "rm", "dirname", "basename", "readlink", "grep", "cat"):
        (programs / name).symlink_to(busybox)
    measured = await asyncio.to_thread(measure, tmp_path, f"PATH={programs}", (str(programs / "sh"),))
    assert "could not be measured" not in find_obstacle(measured)
    assert os.listdir(tmp_path) == ["bin"]


@pytest.mark.parametrize("dd", ["return 1", "return 127", "sh -c 'kill -9 $PPID'"])
def test_a_disk_test_that_fails_or_is_killed_means_unknown_and_leaves_no_file(tmp_path: Path, dd: str) -> None:
    measured = measure(tmp_path, f"dd() {{ {dd}; }}")
    assert (bool(measured.get("memory-kb")), sync_time(measured)) == (True, None)
    assert list(tmp_path.iterdir()) == []


def test_a_directory_that_cannot_be_written_means_unknown() -> None:
    assert sync_time(measure(Path("/proc/sys/etcd"))) is None


def test_the_test_of_a_slow_disk_ends_early(tmp_path: Path) -> None:
    (tmp_path / "uptime").write_text("100.08 1.00\n")
    slow = 'dd() { case $* in *fsync) echo "$((ticks / 100 + 1)).08 1.00" >|"$PROC/uptime" ;; esac; }'
    assert step(f"time_writes {tmp_path}", f"PROC={tmp_path}\n{slow}").get("writes") == "2 200 2 0"


class Kernel:
    """The entries in /sys and /proc of a machine with many disks. Each disk has one partition."""

    def __init__(self, root: Path) -> None:
        self.root = root.resolve()
        self.mounts = ["1 1 259:1 / / rw shared:1 - ext4 /dev/root rw"]
        self._add_disk(SD, "mmcblk0p2", "179:2", {"device/type": "SD"})
        self._add_disk(EMMC, "mmcblk1p1", "179:33", {"device/type": "MMC"})
        self._add_disk(STICK, "sda1", "8:1", {"removable": "1"})
        self._add_disk(USB_SSD, "sdb1", "8:17", {"removable": "0"})
        self._add_disk(HOTPLUG_SSD, "sdc1", "8:33", {"removable": "1"})
        self._add_disk(NVME, "nvme0n1p1", "259:1", {"removable": "0"})
        self._add("virtual/block/zram0", "252:0", {"removable": "0"})
        self._add("virtual/block/loop0", "7:0", {"loop/backing_file": f"{self.root}/card/image"})
        for number, lower in enumerate(("mmcblk0p2", "dm-0", "nvme0n1p1")):  # LUKS, LVM on that, and LVM on NVMe
            self._add(f"virtual/block/dm-{number}", f"253:{number}", {"removable": "0"})
            self._link(f"devices/virtual/block/dm-{number}/slaves/{lower}", f"class/block/{lower}")
        for member in ("sdb1", "sda1"):
            self._link(f"fs/btrfs/1234/devices/{member}", f"class/block/{member}")
        self._link("fs/btrfs/5678/devices/nvme0n1p1", "class/block/nvme0n1p1")
        self.mount("card", "179:2", "ext4 /dev/mmcblk0p2 rw")
        self.mount("ram", "0:30", "tmpfs tmpfs rw")

    def mount(self, directory: str, number: str, rest: str) -> None:
        (self.root / directory).mkdir(exist_ok=True)
        self.mounts.append(f"2 1 {number} / {self.root / directory} rw,relatime - {rest}")

    def media(self, directory: str) -> list[str]:
        self._write("proc/self/mountinfo", "\n".join(self.mounts))
        zpool = r"zpool() { printf '%s\t9G\n\tmirror-0\t9G\n\t/dev/sdb1\t-\n\t/dev/mmcblk1p1\t-\n' $3; }"
        before = f"SYS={self.root}/sys PROC={self.root}/proc\n{zpool}"
        return step(f"(inspect_storage {self.root / directory} 4) || true", before).all("medium")

    def _add_disk(self, path: str, partition: str, number: str, attributes: dict[str, str]) -> None:
        for name, text in attributes.items():
            self._write(f"sys/devices/{path}/{name}", text)
        self._add(f"{path}/{partition}", number, {"partition": "1"})

    def _add(self, path: str, number: str, attributes: dict[str, str]) -> None:
        for name, text in attributes.items():
            self._write(f"sys/devices/{path}/{name}", text)
        self._link(f"dev/block/{number}", f"devices/{path}")
        self._link(f"class/block/{Path(path).name}", f"devices/{path}")

    def _write(self, path: str, text: str) -> None:
        (self.root / path).parent.mkdir(parents=True, exist_ok=True)
        (self.root / path).write_text(f"{text}\n")

    def _link(self, path: str, target: str) -> None:
        (self.root / "sys" / path).parent.mkdir(parents=True, exist_ok=True)
        (self.root / "sys" / path).symlink_to(self.root / "sys" / target)


@pytest.mark.parametrize(
    ("number", "mount", "media"),
    [
        ("179:2", "ext4 /dev/root rw", ["sd-card"]),
        ("179:33", "f2fs /dev/mmcblk1p1 rw", ["emmc"]),
        ("8:1", "ext4 /dev/sda1 rw", ["usb-stick"]),
        ("8:17", "ext4 /dev/sdb1 rw", []),
        ("8:33", "xfs /dev/sdc1 rw", []),
        ("253:1", "ext4 /dev/mapper/vg-var rw", ["sd-card"]),
        ("253:2", "ext4 /dev/mapper/vg-var rw", []),
        ("0:40", "btrfs /dev/sdb1 rw,subvol=/var", ["usb-stick"]),
        ("0:40", "btrfs /dev/nvme0n1p1 rw", []),
        ("0:41", "zfs tank/var rw", ["emmc"]),
        ("0:42", "overlay overlay rw,lowerdir=/a,upperdir=ROOT/card,workdir=/b", ["sd-card"]),
        ("0:42", "overlay overlay rw,lowerdir=/a,upperdir=ROOT/ram,workdir=/b", ["memory"]),
        ("0:42", "overlay overlay rw,lowerdir=/a,upperdir=ROOT/var,workdir=/b", []),
        ("0:42", "overlay overlay rw,lowerdir=/a,upperdir=ROOT/ram/outside-the-container,workdir=/b", []),
        ("7:0", "ext4 /dev/loop0 rw", ["sd-card"]),
        ("252:0", "ext4 /dev/zram0 rw", ["memory"]),
        ("0:43", "tmpfs tmpfs rw", ["memory"]),
        ("0:44", "nfs4 server:/export rw", []),
    ],
)
def test_the_medium_is_found_below_each_kind_of_mount(
    tmp_path: Path, number: str, mount: str, media: list[str]
) -> None:
    kernel = Kernel(tmp_path)
    kernel.mount("var", number, mount.replace("ROOT", str(kernel.root)))
    assert kernel.media("var/lib/etcd") == media
    if not mount.startswith("zfs"):  # the agent does not run zpool, and relies on its timed writes there
        assert is_on_unfit_medium(kernel.root / "var/lib/etcd", kernel.root) == bool(media)


def test_a_data_directory_that_links_to_an_ssd_is_not_on_the_card(tmp_path: Path) -> None:
    kernel = Kernel(tmp_path)
    kernel.mount("card/ssd", "8:17", "ext4 /dev/sdb1 rw")
    (tmp_path / "card/rancher").symlink_to("ssd")
    assert (kernel.media("card/rancher/k3s"), kernel.media("card/ssd2")) == ([], ["sd-card"])


def test_the_directories_that_a_reboot_erases_are_named(tmp_path: Path) -> None:
    kernel = Kernel(tmp_path)
    kernel.mount("etc", "0:42", "overlay overlay rw,lowerdir=/lower,upperdir=/upper/data,workdir=/upper/work")
    assert kernel.media("etc") == []
    (tmp_path / "proc/cmdline").write_text("boot=overlay rootwait\n")
    before = f"SYS={kernel.root}/sys PROC={kernel.root}/proc; cd {kernel.root}"
    found = step("inspect_persistence kairos ram/kairos card/kairos etc/kairos", before)
    assert found.all("in-memory.kairos") == ["ram/kairos", "etc/kairos"]
