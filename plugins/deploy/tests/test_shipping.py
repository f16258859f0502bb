"""Third-party plugins and their libraries get into an archive. pip downloads from a directory."""

from __future__ import annotations

import json
import shutil
import sys
import tarfile
import zipfile
from collections.abc import Iterator, Mapping
from importlib.metadata import distributions
from pathlib import Path

import pytest
from kairos_deploy.archives import describe_archive
from kairos_deploy.builder.archive import _distributions
from kairos_deploy.builder.runtime import SITE
from kairos_deploy.builder.tarball import pack
from kairos_deploy.processes import DeployError
from kairos_deploy.shipping.plugins import add_plugins, distribution_names

from kairos_app.cli.manual import manuals
from kairos_app.cli.plugin_commands import forget_commands, plugin_command_names
from kairos_core import __version__

PLUGIN = """
import click
from kairos_core import hookimpl

@hookimpl
def register_{}(register):
    register("{}", lambda: click.Command("hello"))
"""
JOB = PLUGIN.format("job", "ups")
MAC = "cp313-cp313-macosx_11_0_arm64"
ARM = "cp39-abi3-manylinux2014_aarch64"


class Laptop:
    """A directory on the module path, an index, and a small archive."""

    def __init__(self, directory: Path) -> None:
        self.site = directory / "site"
        self.index = directory / "index"
        self.archive = directory / "kairos.tar.gz"
        self.site.mkdir()
        self.index.mkdir()
        tree = {
            "BUILD": b"0.5.0-original\n",
            f"{SITE}/kairos_core-0.5.0.dist-info/METADATA": b"Name: kairos-core\nVersion: 0.5.0\n",
            f"{SITE}/web-2.dist-info/METADATA": b"Name: web\nVersion: 2\nRequires-Dist: acme-socks; extra == 'socks'\n",
            f"{SITE}/web.py": b"",
        }
        self.archive.write_bytes(pack(tree))

    def publish(self, name: str, files: Mapping[str, str], *needs: str, tag="py3-none-any", version="1") -> Path:
        info = f"{name}-{version}.dist-info"
        headers = ["Metadata-Version: 2.1", f"Name: {name}", f"Version: {version}"]
        files = {
            **{path.replace("INFO", info): text for path, text in files.items()},
            f"{info}/METADATA": "\n".join([*headers, *(f"Requires-Dist: {each}" for each in needs)]),
            f"{info}/WHEEL": f"Wheel-Version: 1.0\nTag: {tag}\n",
        }
        path = self.index / f"{name}-{version}-{tag}.whl"
        with zipfile.ZipFile(path, "w") as wheel:
            for each in files.items():
                wheel.writestr(*each)
            wheel.writestr(f"{info}/RECORD", "".join(f"{each},,\n" for each in (*files, "../../../bin/script")))
        return path

    def install(self, name: str, files: Mapping[str, str], *needs: str, **options: str) -> None:
        wheel = self.publish(name, files, *needs, **options)
        shutil.unpack_archive(wheel, self.site, "zip")
        wheel.unlink()

    def install_plugin(self, *needs: str, name="acme_ups", code=JOB, files=(), **options: str) -> None:
        points = f"[kairos.plugins]\n{name} = {name}_module\n"
        self.install(
            name, {f"{name}_module.py": code, "INFO/entry_points.txt": points, **dict(files)}, *needs, **options
        )


@pytest.fixture
def laptop(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Laptop]:
    laptop = Laptop(tmp_path)
    monkeypatch.syspath_prepend(laptop.site)
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "cache"))
    monkeypatch.setenv("PIP_NO_INDEX", "1")
    monkeypatch.setenv("PIP_FIND_LINKS", str(laptop.index))
    forget_commands()
    yield laptop
    forget_commands()
    for name in [name for name in sys.modules if "acme" in name]:
        del sys.modules[name]


def files_of(archive: Path) -> dict[str, bytes]:
    with tarfile.open(archive) as tar:
        return {
            each.name.removeprefix(f"kairos/{SITE}/"): tar.extractfile(each).read() for each in tar if each.isfile()
        }


def test_a_plugin_and_its_libraries_become_ordinary_distributions(laptop: Laptop, tmp_path: Path) -> None:
    origin = {"INFO/direct_url.json": '{"url": "https://user:secret@example.org/a.whl"}'}
    laptop.install_plugin("kairos-core<0.2", "web[socks]>=2", "absent; sys_platform == 'win32'", files=origin)
    laptop.install("acme_socks", {"acme_socks/a b": "1\r\n"}, "acme-ups", "absent; extra == 'test'")
    shipment = add_plugins(laptop.archive, "arm64")
    assert shipment.plan == ["Plugin acme-ups 1: goes to the machines, with acme-socks 1"]
    files = files_of(shipment.path)
    assert b"secret" not in b"".join(files.values())
    assert files["acme_socks/a b"] == b"1\r\n"
    for name, content in files.items():
        (tmp_path / "node" / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / "node" / name).write_bytes(content)
    found = {each.name: each for each in distributions(path=[str(tmp_path / "node")])}
    assert found["acme_ups"].entry_points.groups == {"kairos.plugins"}
    recorded = {str(file) for each in found.values() for file in each.files or ()}
    assert recorded == files.keys() - files_of(laptop.archive).keys()


def test_the_build_changes_only_with_the_plugins_files(laptop: Laptop) -> None:
    laptop.install_plugin()
    first = describe_archive(add_plugins(laptop.archive, "arm64").path)
    shutil.rmtree(first.path.parent)
    assert describe_archive(add_plugins(laptop.archive, "arm64").path) == first
    laptop.install_plugin(code=f"{JOB}# changed")
    assert describe_archive(add_plugins(laptop.archive, "arm64").path).build not in (first.build, "0.5.0-original")
    assert add_plugins(first.path, "arm64").path == first.path


@pytest.mark.integration
def test_a_compiled_library_is_downloaded_once_in_the_installed_version(laptop: Laptop) -> None:
    laptop.install_plugin("acme-fast; platform_machine == 'aarch64'")
    laptop.install("acme_fast", {"fast.so": "mac"}, tag=MAC)
    laptop.publish("acme_fast", {"acme_fast-1.data/platlib/fast.so": "arm"}, tag=ARM)
    laptop.publish("acme_fast", {"fast.so": "newer"}, tag=ARM, version="2")
    assert files_of(add_plugins(laptop.archive, "arm64").path)["fast.so"] == b"arm"
    shutil.rmtree(laptop.index)
    assert add_plugins(laptop.archive, "arm64").added == ["acme-ups"]
    assert "fast.so" not in files_of(add_plugins(laptop.archive, "amd64").path)


def test_a_compiled_plugin_from_a_file_never_comes_from_an_index(laptop: Laptop, tmp_path: Path) -> None:
    origin = json.dumps({"url": (tmp_path / "mac.whl").as_uri()})
    laptop.install_plugin(files={"INFO/direct_url.json": origin}, tag=MAC)
    wheel = laptop.publish("acme_ups", {"ups.so": "arm"}, tag=ARM)
    assert "is compiled for another system" in add_plugins(laptop.archive, "arm64").problems[0]
    shutil.copy(wheel, tmp_path)
    assert files_of(add_plugins(laptop.archive, "arm64").path)["ups.so"] == b"arm"


def test_an_editable_plugin_brings_only_its_package(laptop: Laptop, tmp_path: Path, monkeypatch) -> None:
    (tmp_path / "src/acme/ups").mkdir(parents=True)
    for name in ("ups/__init__.py", "ups/.env", "other.py"):
        (tmp_path / "src/acme" / name).write_text(JOB)
    monkeypatch.syspath_prepend(tmp_path / "src")
    files = {
        "INFO/direct_url.json": json.dumps({"url": tmp_path.as_uri(), "dir_info": {"editable": True}}),
        "INFO/entry_points.txt": "[kairos.plugins]\nups = acme.ups\n",
        "acme.pth": f"{tmp_path}/src",
    }
    laptop.install("acme_ups", files)
    added = files_of(add_plugins(laptop.archive, "arm64").path).keys() - files_of(laptop.archive).keys()
    assert [name for name in added if ".dist-info/" not in name] == ["acme/ups/__init__.py"]


@pytest.mark.parametrize(
    ("needs", "options", "reason"),
    [
        (["kairos-core>=99"], {}, "99"),
        (["web<2"], {}, "needs web<2, and the machines get 2"),
        (["kairos-fleet"], {}, "needs kairos-fleet, which the machines do not get"),
        (["absent @ https://user:secret@example.org/a.whl"], {}, "needs absent from a URL"),
        pytest.param(["absent"], {}, "No matching distribution found for absent", marks=pytest.mark.integration),
        (["web\nRequires-Python: >=3.13"], {}, "needs Python >=3.13"),
        ([], {"code": "import absent"}, "No module named 'absent'"),
        ([], {"files": {"web.py": ""}}, "would replace web.py"),
    ],
)
def test_a_plugin_that_cannot_be_shipped_costs_no_other(laptop: Laptop, needs, options, reason: str) -> None:
    laptop.install_plugin(*needs, **options)
    laptop.install_plugin(name="acme_fan", code=PLUGIN.format("job", "fan"))
    shipment = add_plugins(laptop.archive, "arm64")
    (problem,) = shipment.problems
    assert "acme-ups" in problem
    assert reason in problem
    assert shipment.added == ["acme-fan"]
    assert not [name for name in files_of(shipment.path) if "ups" in name]


def test_a_plugin_that_is_left_out_does_not_arrive_as_a_library(laptop: Laptop) -> None:
    laptop.install_plugin()
    laptop.install_plugin("acme-ups", name="acme_fan", code=PLUGIN.format("job", "fan"))
    shipment = add_plugins(laptop.archive, "arm64", dropped=distribution_names(["UPS"]))
    assert shipment.added == []
    assert files_of(shipment.path)["kairos/WITHOUT"] == b"acme-ups\n"
    assert add_plugins(shipment.path, "arm64").added == []
    with pytest.raises(DeployError, match="which has: acme-fan, acme-ups"):
        distribution_names(["usp"])


def test_commands_stay_on_the_laptop_and_out_of_a_release(laptop: Laptop) -> None:
    laptop.install_plugin(name="kairos_acme", code=PLUGIN.format("commands", "acme"), version=__version__)
    shipment = add_plugins(laptop.archive, "arm64")
    assert shipment.path == laptop.archive
    assert "only adds commands" in shipment.plan[0]
    assert "acme" in plugin_command_names()
    assert not [each for each in _distributions() if "acme" in each.name]
    manual = "".join(manuals().values())
    assert "kairos deploy" in manual
    assert "kairos acme" not in manual
