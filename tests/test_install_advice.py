"""No package index has Kairos, so advice to install one of its packages by name would install untrusted code."""

import json
import re
import subprocess
from importlib.metadata import Distribution
from pathlib import Path

import pytest

from kairos_app.install import origin
from kairos_app.install.third_party import PluginDirectory, PluginEnvironment, _check_extras
from kairos_core import PluginError
from kairos_core.registry.builtin_names import OWN_PLUGINS
from kairos_core.registry.loader import plain

ROOT = Path(__file__).parent.parent

_INSTALLER = r"(\b[Ii]nstall|\b(uv|poetry) add|\bpipx (run|inject \S+)|\buvx|\buv tool run|--with|--from)"
_OPTIONS = r"( +(-[\w=.-]+( +[\w./]+)??|the|package|plugin))*"
_PACKAGE = r"(kairos(?=['\"]|$|\[)|kairos[-_](?!ca\.crt)[a-z{][\w{}-]*+(?![./]\w)|\.(?=\[(default|testing)))"
BY_NAME = re.compile(rf"{_INSTALLER}{_OPTIONS} +['\"`]?{_PACKAGE}(?!(\[[\w,]+\])? @ )")
"""`.[default]` counts too: in a clone, that extra names the plugins without a URL."""


def is_by_name(line: str) -> bool:
    return bool(BY_NAME.search(line)) and "--no-index" not in line


def lines_for_users() -> list[tuple[str, str]]:
    """Return the lines of all text files except tests, with strings joined that continue on the next line."""
    names = subprocess.run(["git", "ls-files"], cwd=ROOT, capture_output=True, text=True, check=True).stdout
    files = [ROOT / name for name in names.splitlines() if "tests" not in Path(name).parts]
    texts = {file: file.read_text(errors="replace") for file in files if file.is_file()}
    return [(str(file), line) for file, text in texts.items() for line in re.sub(r'"\n +f?"', "", text).splitlines()]


@pytest.mark.parametrize(
    "line",
    [
        "pip install 'kairos-core[default]'",
        "pip install kairos",
        "pip3 install -U -c constraints.txt kairos_net_vpn",
        "pipx inject kairos-core kairos-fleet",
        "uv tool install --python 3.12 kairos-core",
        "uvx --from kairos-core kairos",
        "kairos plugins install kairos-engine-{name}",
        "Install kairos-fleet.",
        "install the package `kairos-testing`",
        "pip install '.[default]'",
    ],
)
def test_the_check_finds_each_form_of_the_advice(line: str) -> None:
    assert is_by_name(line)


def test_no_message_or_page_advises_an_installation_by_name() -> None:
    lines = lines_for_users()
    assert [(file, line) for file, line in lines if is_by_name(line)] == []
    advised = {name for _, line in lines for name in re.findall(r"install --official ([a-z]\w++)(?!\{)", line)}
    assert {"engine_k0s", "fleet"} <= advised <= {*OWN_PLUGINS, "testing"}


def test_the_installer_knows_all_plugins_of_the_repository() -> None:
    assert sorted(OWN_PLUGINS) == sorted(file.parent.name for file in ROOT.glob("plugins/*/pyproject.toml"))


@pytest.mark.parametrize("source", ["kairos-engine-k0s", "Kairos_Engine.K0s[all]>=0.3", " kairos-engine-k0s==0.3.0"])
def test_the_installer_refuses_the_bare_name_of_such_a_plugin(
    source: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("PIP_NO_INDEX", "1")  # in case the check is broken
    (tmp_path / "BUILD").write_text(tmp_path.name)
    for place in (PluginEnvironment(), PluginDirectory(tmp_path)):
        with pytest.raises(PluginError, match="Run: kairos plugins install --official engine_k0s"):
            place.install([source])


@pytest.mark.parametrize("source", ["acme[mqtt]", "acme[a,mqtt]>=1", "./acme[mqtt]", "acme[mqtt] @ file:///acme.whl"])
def test_the_installer_refuses_an_extra_whose_library_is_missing(source: str, tmp_path: Path) -> None:
    (tmp_path / "METADATA").write_text("Name: acme\nRequires-Dist: Paho_MQTT>=2; extra == 'mqtt'\n")
    plugins = [Distribution.at(tmp_path)]
    for versions in ({}, {plain("paho-mqtt"): "1"}):
        with pytest.raises(PluginError, match=r"needs paho-mqtt>=2.*Remove the brackets"):
            _check_extras([source], plugins, versions)
    _check_extras([source], plugins, {plain("paho-mqtt"): "2"})


def test_the_installer_refuses_a_requirement_that_only_a_lenient_pip_would_read(monkeypatch) -> None:
    monkeypatch.setenv("PIP_NO_INDEX", "1")  # in case the check is broken
    with pytest.raises(PluginError, match="valid requirement"):
        PluginEnvironment().install(["kairos-fleet>=0.*"])


def install_from(record: object, directory: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Make Kairos look as if pip had written this record of its source."""
    (directory / "direct_url.json").write_text(json.dumps(record))
    monkeypatch.setattr(origin, "distributions", lambda name: [Distribution.at(directory)])


def test_an_official_plugin_comes_from_the_source_of_kairos(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    install_from({"url": ROOT.as_uri(), "dir_info": {}}, tmp_path, monkeypatch)
    assert origin.official_plugin("kairos-engine-k0s") == str(ROOT / "plugins/engine_k0s")
    install_from({"url": "file:///k.git", "vcs_info": {"vcs": "git", "commit_id": "abc"}}, tmp_path, monkeypatch)
    assert origin.official_plugin("engine_k0s") == "git+file:///k.git@abc#subdirectory=plugins/engine_k0s"
    with pytest.raises(PluginError, match=r"no plugin 'k0z' of its own\. It has: .*engine_k0s"):
        origin.official_plugin("k0z")


@pytest.mark.parametrize("record", [{}, {"url": "file:///gone", "dir_info": {}}])
def test_without_a_source_the_user_is_asked_for_the_url(
    record: object, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    install_from(record, tmp_path, monkeypatch)
    with pytest.raises(PluginError, match=r"kairos plugins install 'git\+URL@.*#subdirectory=plugins/engine_k0s'"):
        origin.official_plugin("engine_k0s")
