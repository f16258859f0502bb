"""Third-party plugins and their libraries get into an archive. pip downloads from a directory."""

from __future__ import annotations

import json
import os
import shutil
import sys
import sysconfig
import tarfile
import zipfile
from collections.abc import Iterator, Mapping
from importlib.metadata import distributions
from pathlib import Path

import pytest
from kairos_deploy.archives import describe_archive
from kairos_deploy.builder.archive import _distributions
from kairos_deploy.builder.runtime import SITE
from kairos_deploy.shipping.plugins import add_plugins

from kairos_app.cli.about.manual import manuals
from kairos_app.cli.plugins.plugin_commands import forget_commands, plugin_command_names
from kairos_app.install.added_plugins import find_plugins
from kairos_app.install.tarball import pack
from kairos_core import PluginError, __version__

PLUGIN = """
import click
from kairos_core import hookimpl

@hookimpl
def register_{}(register):
    register("{}", lambda: click.Command("hello"))
"""
JOB = PLUGIN.format("job", "ups")
HERE = f"py3-none-{sysconfig.get_platform().replace('-', '_').replace('.', '_')}"
"""pip installs such a wheel on this computer, and it does not fit the machines."""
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
            f"{SITE}/shared/__init__.py": b"# a namespace",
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
        shutil.unpack_archive(self.publish(name, files, *needs, **options), self.site, "zip")

    def record_origin(self, name: str, **origin: object) -> None:
        next(self.site.glob(f"{name}-*.dist-info")).joinpath("direct_url.json").write_text(json.dumps(origin))

    def problem(self) -> str:
        """Return why the only plugin is refused."""
        shipment = add_plugins(self.archive, "arm64")
        assert shipment.path == self.archive
        (problem,) = shipment.problems
        return problem

    def shipped(self) -> dict[str, bytes]:
        shipment = add_plugins(self.archive, "arm64")
        assert not shipment.problems
        return files_of(shipment.path)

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
    monkeypatch.setenv("PIP_CONFIG_FILE", os.devnull)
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
    shipment = add_plugins(first.path, "arm64")
    assert shipment.path == first.path
    assert "has acme-ups 1 too, but with another acme_ups_module.py" in shipment.problems[0]
    laptop.install_plugin()
    assert add_plugins(first.path, "arm64").plan == ["Plugin acme-ups 1: is part of the archive"]


def test_the_markers_and_extras_of_libraries_are_those_of_the_machines(laptop: Laptop) -> None:
    laptop.install_plugin("Acme.Net[all]", "absent; implementation_version >= '3.16'")
    laptop.install(
        "acme_net",
        {},
        "acme-net[fast_io]; extra == 'all'",
        "acme-arm; extra == 'fast-io' and platform_machine == 'aarch64'",
    )
    laptop.install("acme_arm", {"shared/__init__.py": "# a namespace"})
    assert add_plugins(laptop.archive, "arm64").plan[0].endswith("with acme-net 1, acme-arm 1")
    assert add_plugins(laptop.archive, "amd64").plan[0].endswith("with acme-net 1")


def test_the_plan_names_what_differs_from_the_laptop(laptop: Laptop) -> None:
    laptop.install_plugin(
        "web", "acme-mqtt; extra == 'mqtt'", "absent; extra == 'b'\nProvides-Extra: mqtt\nProvides-Extra: b"
    )
    laptop.install("acme_mqtt", {})
    laptop.install("web", {"web.py": "newer"}, version="3")
    assert add_plugins(laptop.archive, "arm64").plan[1:] == [
        "Plugin acme-ups 1: the archive has web 2, and this computer has 3",
        "Plugin acme-ups 1: the libraries of its extra mqtt stay on this computer: acme-mqtt",
    ]


@pytest.mark.parametrize(("need", "version"), [("web", "2"), ("web @ git+file:///fork", "2.1")])
def test_a_fork_is_not_replaced_by_the_archives_library(laptop: Laptop, need: str, version: str) -> None:
    laptop.install_plugin(need)
    laptop.install("web", {"web.py": "forked"}, version=version)
    assert "the archive has web 2" in laptop.problem()


def test_changed_files_go_as_they_are_and_an_added_module_is_refused(laptop: Laptop) -> None:
    laptop.install_plugin("acme-net")
    laptop.install("acme_net", {"acme_net/__init__.py": "", "acme_net/deleted.py": ""})
    laptop.install("acme_other", {"acme_net/other.py": ""})
    (laptop.site / "acme_net/__init__.py").write_text("edited")
    (laptop.site / "acme_net/deleted.py").unlink()
    found = {name: content for name, content in laptop.shipped().items() if name.startswith("acme_net/")}
    assert found == {"acme_net/__init__.py": b"edited"}
    (laptop.site / "acme_net/added.py").touch()
    assert "added.py was added to acme-net" in laptop.problem()


@pytest.mark.parametrize(
    ("need", "reason"),
    [
        ("web\nRequires-Python: >=3.16", "acme-net 1 needs Python >=3.16"),
        ("acme-net>=2", "needs acme-net>=2, and the machines get 1"),
    ],
)
def test_an_installed_library_is_never_replaced_by_another_version(laptop: Laptop, need: str, reason: str) -> None:
    laptop.install_plugin("acme-net")
    laptop.install("acme_net", {}, need)
    laptop.publish("acme_net", {}, version="2")
    assert reason in laptop.problem()


def test_a_library_without_a_list_of_its_files_is_refused(laptop: Laptop) -> None:
    laptop.install_plugin("acme-net")
    laptop.install("acme_net", {"acme_net.py": ""})
    (laptop.site / "acme_net-1.dist-info/RECORD").unlink()
    assert "no list of its installed files" in laptop.problem()


@pytest.mark.integration
def test_a_compiled_library_is_downloaded_once_in_the_installed_version(laptop: Laptop) -> None:
    laptop.install_plugin("acme-fast")
    laptop.install("acme_fast", {"fast.so": "here"}, tag=HERE)
    laptop.publish("acme_fast", {"acme_fast-1.data/platlib/fast.so": "arm"}, tag=ARM)
    for version in ("1+local", "2"):
        laptop.publish("acme_fast", {"fast.so": "newer"}, tag=ARM, version=version)
    assert laptop.shipped()["fast.so"] == b"arm"
    shutil.rmtree(laptop.index)
    assert laptop.shipped()["fast.so"] == b"arm"


def simple_index(directory: Path, name: str) -> str:
    """Serve the wheels of a directory as an index (PEP 503), and return its URL."""
    page = directory / name / "index.html"
    page.parent.mkdir()
    page.write_text("".join(f'<a href="{each.as_uri()}">{each.name}</a>' for each in directory.glob("*.whl")))
    return directory.as_uri()


@pytest.mark.integration
@pytest.mark.parametrize(
    "is_configured", [False, pytest.param(True, marks=pytest.mark.thorough)], ids=["unknown", "extra"]
)
def test_a_private_library_never_comes_from_the_public_index(
    laptop: Laptop, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, is_configured: bool
) -> None:
    laptop.install_plugin("acme-fast")
    laptop.install("acme_fast", {"fast.so": "ours"}, tag=HERE)
    laptop.publish("acme_fast", {"fast.so": "ours for arm"}, tag=ARM)
    private = simple_index(laptop.index, "acme-fast")
    laptop.index = tmp_path / "public"
    laptop.index.mkdir()
    for tag in (HERE, "cp315-cp315-manylinux_2_28_aarch64"):  # pip prefers the second to ARM
        laptop.publish("acme_fast", {"fast.so": "an attacker's"}, tag=tag)
    monkeypatch.delenv("PIP_NO_INDEX")
    monkeypatch.delenv("PIP_FIND_LINKS")
    monkeypatch.setenv("PIP_INDEX_URL", simple_index(laptop.index, "acme-fast"))
    if is_configured:
        (tmp_path / "pip.conf").write_text(f"[global]\nextra-index-url =\n  {laptop.index.as_uri()}\n  {private}\n")
        monkeypatch.setenv("PIP_CONFIG_FILE", str(tmp_path / "pip.conf"))
        assert laptop.shipped()["fast.so"] == b"ours for arm"
    else:
        assert "Set PIP_INDEX_URL" in laptop.problem()


@pytest.mark.integration
@pytest.mark.parametrize(
    ("code", "tags"),
    [
        pytest.param("theirs", [ARM], id="other code"),
        pytest.param("ours", [ARM, HERE], id="guessed code", marks=pytest.mark.thorough),
    ],
)
def test_a_namesake_does_not_pass_for_another_build(laptop: Laptop, code: str, tags: list[str]) -> None:
    laptop.install_plugin("acme-fast")
    laptop.install("acme_fast", {"fast.py": "ours", "fast.so": "ours"}, tag=HERE)
    next(laptop.index.glob("acme_fast-*")).unlink()
    for tag in tags:
        laptop.publish("acme_fast", {"fast.py": code, "fast.so": "an attacker's"}, tag=tag)
    assert "Set PIP_INDEX_URL" in laptop.problem()


@pytest.mark.integration
@pytest.mark.thorough
def test_a_compiled_library_that_was_changed_here_is_refused(laptop: Laptop) -> None:
    laptop.install_plugin("acme-fast")
    laptop.install("acme_fast", {"fast.py": "1"}, tag=HERE)
    laptop.publish("acme_fast", {"fast.py": "2"}, tag=ARM)
    assert "wheel of acme-fast has another fast.py" in add_plugins(laptop.archive, "arm64").plan[1]
    (laptop.site / "fast.py").write_text("patched")
    assert "installed files of acme-fast 1" in laptop.problem()


@pytest.mark.integration
@pytest.mark.thorough
def test_a_compiled_plugin_from_a_file_comes_only_from_its_directory(laptop: Laptop, tmp_path: Path) -> None:
    laptop.install_plugin(tag=HERE)
    directory = tmp_path / "Zoë's wheels"
    directory.mkdir()
    laptop.record_origin("acme_ups", url=Path(shutil.copy(next(laptop.index.iterdir()), directory)).as_uri())
    laptop.publish("acme_ups", {"ups.so": "from the index"}, tag=ARM)
    assert "has no wheel of acme-ups" in laptop.problem()
    laptop.index = directory
    for content in ("first", "built again"):
        laptop.publish("acme_ups", {"ups.so": content}, tag=ARM)
        assert laptop.shipped()["ups.so"] == content.encode()


@pytest.mark.parametrize("tag", [HERE, "py3-none-any"], ids=["compiled", "pure"])
def test_no_index_is_asked_on_behalf_of_a_plugin_from_a_url(laptop: Laptop, tag: str) -> None:
    laptop.install_plugin("acme-gpio; platform_machine == 'aarch64'", tag=tag)
    laptop.record_origin("acme_ups", url="ssh://user:secret@example.org/ups", vcs_info={"vcs": "git"})
    laptop.publish("acme_ups", {}, tag=ARM)
    laptop.publish("acme_gpio", {})
    problem = laptop.problem()
    assert ("compiled for another system" if tag == HERE else "needs acme-gpio on the machines") in problem
    assert "secret" not in problem


@pytest.mark.integration
@pytest.mark.thorough
def test_a_library_for_the_machines_alone_comes_from_the_place_of_what_needs_it(laptop: Laptop) -> None:
    laptop.install_plugin("acme-gpio; platform_machine == 'aarch64'")
    assert "Install that on this computer" in laptop.problem()
    laptop.publish("acme_gpio", {"gpio.so": "arm"}, "acme-pins", tag=ARM)
    laptop.publish("acme_pins", {"pins.py": ""})
    assert laptop.shipped().keys() >= {"gpio.so", "pins.py"}


def test_a_wheel_for_the_oldest_manylinux_fits(laptop: Laptop) -> None:
    laptop.install_plugin(tag="cp39-abi3-manylinux1_x86_64")
    assert add_plugins(laptop.archive, "amd64").added == ["acme-ups"]


PROJECT = """
[build-system]
requires = ["hatchling"]
build-backend = "hatchling.build"
[project]
name = "acme-net"
version = "1"
[tool.hatch.build.targets.wheel]
packages = ["acme_net", "acme_wire"]
"""


@pytest.mark.integration
def test_an_editable_library_brings_the_files_of_its_wheel(laptop: Laptop, tmp_path: Path) -> None:
    project = tmp_path / "acme-net 1"
    files = {"pyproject.toml": PROJECT, ".gitignore": "secrets.yaml"}
    for name in (*files, "acme_net/__init__.py", "acme_net/secrets.yaml", "acme_wire/__init__.py"):
        (project / name).parent.mkdir(parents=True, exist_ok=True)
        (project / name).write_text(files.get(name, ""))
    laptop.install_plugin("acme-net")
    laptop.install("acme_net", {"acme_net.pth": str(project)})
    laptop.record_origin("acme_net", url=project.as_uri(), dir_info={"editable": True})
    added = {name for name in laptop.shipped() if name.startswith("acme") and ".dist-info/" not in name}
    assert added == {"acme_ups_module.py", "acme_net/__init__.py", "acme_wire/__init__.py"}


@pytest.mark.parametrize(
    ("needs", "options", "reason"),
    [
        (["kairos-core>=99"], {}, "99"),
        (["web<2"], {}, "needs web<2, and the machines get 2"),
        (["kairos-fleet"], {}, "needs kairos-fleet, which the machines do not get"),
        (["absent @ https://user:secret@example.org/a.whl"], {}, "needs absent on the machines"),
        (["web>=1.*"], {}, "suffix can only be used"),
        (["web\nRequires-Python: >=3.16"], {}, "needs Python >=3.16"),
        ([], {"code": "import absent"}, "No module named 'absent'"),
        ([], {"files": {"web.py": "other"}}, "would replace web.py"),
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
    shipment = add_plugins(laptop.archive, "arm64", dropped=find_plugins(["UPS"]))
    assert shipment.added == []
    assert files_of(shipment.path)["kairos/WITHOUT"] == b"acme-ups\n"
    assert add_plugins(shipment.path, "arm64").added == []
    with pytest.raises(PluginError, match="Name one of these: acme-fan, acme-ups"):
        find_plugins(["usp"])


def test_one_of_kairos_own_plugins_can_be_dropped_unless_upgrades_need_it(laptop: Laptop) -> None:
    shipment = add_plugins(laptop.archive, "arm64", dropped=find_plugins(["shares"]))
    assert shipment.plan == ["Plugin kairos-shares: is left out"]
    assert files_of(shipment.path)["kairos/WITHOUT"] == b"kairos-shares\n"
    with pytest.raises(PluginError, match="upgrades need the plugin kairos-fleet"):
        add_plugins(laptop.archive, "arm64", dropped=find_plugins(["fleet"]))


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
