"""`kairos plugins install` and `remove` keep the working state if their result is bad."""

from __future__ import annotations

import os
import subprocess
import sysconfig
import venv
import zipfile
from pathlib import Path
from typing import Any

import pytest

from kairos_app.cli.plugins.plugin_check import examine
from kairos_app.install.plugin_changes import PluginState, new_problems
from tests.registry.test_failures import CRASHING, JOB, NETWORK


def wheel(directory: Path, name: str, version: int, code: str = "", requires: str = "click") -> Path:
    info = f"{name}-{version}.dist-info"
    files = {
        f"{name}/__init__.py": code,
        f"{info}/METADATA": f"Metadata-Version: 2.1\nName: {name}\nVersion: {version}\nRequires-Dist: {requires}\n",
        f"{info}/WHEEL": "Wheel-Version: 1.0\nRoot-Is-Purelib: true\nTag: py3-none-any\n",
        f"{info}/entry_points.txt": f"[kairos.plugins]\n{name} = {name}\n" if code else "",
    }
    path = directory / f"{name}-{version}-py3-none-any.whl"
    with zipfile.ZipFile(path, "w") as archive:
        for file, text in files.items():
            archive.writestr(file, text)
        archive.writestr(f"{info}/RECORD", "".join(f"{file},,\n" for file in (*files, f"{info}/RECORD")))
    return path


@pytest.mark.system
@pytest.mark.thorough
@pytest.mark.timeout(600)
def test_a_bad_change_leaves_every_file_as_it_was(tmp_path: Path) -> None:
    home = tmp_path / "venv"
    venv.create(home, symlinks=True)
    link = f"import site; site.addsitedir({sysconfig.get_path('purelib')!r})\n"
    (next(home.glob("lib/*/site-packages")) / "kairos.pth").write_text(link)
    environment = {**os.environ, "PIP_NO_INDEX": "1", "PIP_FIND_LINKS": str(tmp_path)}

    def plugins(*words: str | Path) -> subprocess.CompletedProcess[str]:
        command = [home / "bin/python", "-m", "kairos_app.cli", "plugins", *words]
        return subprocess.run(command, env=environment, capture_output=True, text=True, check=False)

    def contents() -> dict[Path, bytes | None]:
        return {path: path.read_bytes() if path.is_file() else None for path in home.rglob("*")}

    wheel(tmp_path, "client", 1)
    wheel(tmp_path, "client", 2)
    done = plugins("install", wheel(tmp_path, "ups", 1, JOB, "client>=2"))
    assert done.returncode == 0, done.stderr
    assert done.stdout.endswith("run: kairos upgrade agent\n")
    working = contents()
    refused = {
        "needs a newer Kairos": ("install", wheel(tmp_path, "ups", 2, JOB, "kairos-core>=99")),
        "would crash": ("install", wheel(tmp_path, "ups", 3, "import os; os._exit(3)")),
        "ups needs client>=2": ("install", wheel(tmp_path, "fan", 1, "import client", "client==1")),
        "ups needs client": ("remove", "client"),
    }
    for reason, words in refused.items():
        done = plugins(*words)
        assert (done.returncode, reason in done.stderr) == (1, True), done.stderr
        assert contents() == working
    assert plugins("install", wheel(tmp_path, "acme_fan", 1, "import os")).returncode == 0
    assert plugins("remove", "fan").stdout.startswith("removed the plugins acme-fan.")


def test_a_plugin_cannot_be_removed_while_the_configuration_has_its_settings() -> None:
    after = examine([("kairos.yaml", NETWORK.cloud_config(ups={"port": 1}))])
    assert "p2p.ups is an unknown key" in str(new_problems(PluginState(), after, ()))


def test_a_broken_plugin_blocks_only_its_own_installation(install: Any) -> None:
    install("acme-ups", CRASHING)
    state = examine([])
    assert "ZeroDivisionError" in str(new_problems(state, state, ["acme-ups"]))
    assert new_problems(state, state, ["acme-fan"]) == []


def test_a_plugin_can_be_installed_before_its_required_settings_are_written(install: Any) -> None:
    documents = [("kairos.yaml", NETWORK.cloud_config())]
    before = examine(documents)
    install("acme-ups", JOB.replace("setting(3493)", "setting()"))
    after = examine(documents)
    assert new_problems(before, after, ["acme-ups"]) == []
    assert "needs p2p.ups.port" in str(after.warnings)


def test_a_change_must_not_replace_the_network_of_a_node() -> None:
    [problem] = new_problems(PluginState(in_use=["network 'vpn'"]), PluginState(in_use=["network 'wireguard'"]), ())
    assert "would stop using the network 'vpn'" in problem
