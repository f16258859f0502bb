"""Plugins that the last release has shipped or installed correctly still arrive. Each test also runs on that release.

plugins/deploy/tests/test_shipping.py has the wrong results that the guards stop.
"""

# ruff: noqa: F811 - a fixture

import os
import shutil
import subprocess
import sys
import venv
from pathlib import Path

import pytest

from plugins.deploy.tests.test_shipping import ARM, HERE, JOB, PLUGIN, files_of, laptop  # noqa: F401

pytestmark = [pytest.mark.integration, pytest.mark.timeout(600)]

SHIP = """
import sys
from pathlib import Path
from kairos_deploy.shipping.plugins import add_plugins

shipment = add_plugins(Path(sys.argv[1]), "arm64")
print(shipment.path, *shipment.plan, *shipment.problems, sep="\\n")
"""

BACKEND = """
import shutil

def build_wheel(directory, config_settings=None, metadata_directory=None):
    return shutil.copy({wheel!r}, directory).rpartition("/")[2]
"""

README = " ".join(["This library counts very fast, and is written in C."] * 3)


@pytest.fixture(params=["today", pytest.param("released", marks=pytest.mark.thorough)])
def python(request):
    if request.param == "today":
        return sys.executable
    return str(Path(request.getfixturevalue("release")).with_name("python"))


def ship(python, laptop):
    """Return the files that the machines get, and what the command prints."""
    environment = {**os.environ, "PYTHONPATH": f"{laptop.site}{os.pathsep}{laptop.site.with_name('project')}"}
    output = subprocess.check_output([python, "-P", "-c", SHIP, laptop.archive], env=environment, text=True)
    archive, _, said = output.partition("\n")
    return files_of(Path(archive)), said


def install_unpublished(laptop, name, files, *needs, tag=HERE):
    laptop.install(name, files, *needs, tag=tag)
    next(laptop.index.glob(f"{name}-*")).unlink()


def install_from_conda(laptop, name, files, **options):
    laptop.install(name, {**files, "INFO/INSTALLER": "conda\n"}, **options)
    laptop.record_origin(name, url="file:///build/work", dir_info={})


def install_editable(laptop, files):
    """Install a plugin from a project whose build backend is on no index. Return the project."""
    project = laptop.site.with_name("project")
    build = '[build-system]\nrequires = ["acme-backend"]\nbuild-backend = "acme_backend"\n'
    for name, text in {"pyproject.toml": build, "acme_ups/__init__.py": JOB, **files}.items():
        (project / name).parent.mkdir(parents=True, exist_ok=True)
        (project / name).write_text(text)
    points = {"INFO/entry_points.txt": "[kairos.plugins]\nups = acme_ups\n"}
    install_unpublished(laptop, "acme_ups", points, tag="py3-none-any")
    laptop.record_origin("acme_ups", url=project.as_uri(), dir_info={"editable": True})
    return project


def test_a_library_that_pip_has_compiled_gets_the_wheel_of_the_index(python, laptop):
    laptop.install_plugin("acme-fast")
    install_unpublished(laptop, "acme_fast", {"fast/__init__.py": "code", "fast/_version.py": "1", "fast.so": "here"})
    laptop.publish("acme_fast", {"fast/__init__.py": "code", "fast/_version.py": "'1'", "fast.so": "arm"}, tag=ARM)
    files, said = ship(python, laptop)
    assert files.get("fast.so") == b"arm", said
    assert ("cannot be compared" in said) == (python == sys.executable)


@pytest.mark.thorough
def test_so_does_one_without_python_files(python, laptop):
    laptop.install_plugin("acme-fast")
    install_unpublished(laptop, "acme_fast", {"fast.so": "here"}, f"web\n\n{README}")
    laptop.publish("acme_fast", {"fast.so": "arm"}, f"web\n\n{README}", tag=ARM)
    files, said = ship(python, laptop)
    assert files.get("fast.so") == b"arm", said


def test_a_namesake_with_only_the_build_tools_template_is_not_shipped(laptop):
    template = 'from .fast import *\n\nif hasattr(fast, "__all__"):\n    __all__ = fast.__all__\n'
    laptop.install_plugin("acme-fast")
    install_unpublished(laptop, "acme_fast", {"fast/__init__.py": template, "fast/fast.so": "private"})
    laptop.publish("acme_fast", {"fast/__init__.py": template, "fast/fast.so": "somebody else's"}, tag=ARM)
    files, said = ship(sys.executable, laptop)
    assert "fast/fast.so" not in files, said


@pytest.mark.thorough
def test_a_library_from_conda_gets_the_wheel_of_the_index(python, laptop):
    laptop.install_plugin("acme-fast")
    install_from_conda(laptop, "acme_fast", {"fast.py": "code", "fast.so": "conda's"}, tag=HERE)
    for tag in (HERE, ARM):
        laptop.publish("acme_fast", {"fast.py": "code", "fast.so": "its authors'"}, tag=tag)
    files, said = ship(python, laptop)
    assert files.get("fast.so") == b"its authors'", said


def test_condas_patch_of_a_library_in_the_archive_is_no_fork(python, laptop):
    laptop.install_plugin("web")
    install_from_conda(laptop, "web", {"web.py": "patched"}, version="2")
    files, said = ship(python, laptop)
    assert "acme_ups_module.py" in files, said


def test_a_library_from_debian_has_no_list_of_its_files(python, laptop):
    laptop.install_plugin("acme-net")
    (laptop.site / "acme_net.py").write_text("code")
    info = laptop.site / "acme_net-1.egg-info"
    info.mkdir()
    (info / "PKG-INFO").write_text("Name: acme-net\nVersion: 1\n")
    (info / "top_level.txt").write_text("acme_net\n")
    files, said = ship(python, laptop)
    assert files.get("acme_net.py") == b"code", said


@pytest.mark.thorough
def test_an_editable_plugin_is_shipped_again_without_an_index(python, laptop):
    project = install_editable(laptop, {"acme_ups/page.html": "page"})
    built = laptop.publish("acme_ups", {"acme_ups/__init__.py": JOB, "acme_ups/page.html": "page"})
    laptop.publish("acme_backend", {"acme_backend.py": BACKEND.format(wheel=str(built))})
    first, said = ship(python, laptop)
    assert "acme_ups/page.html" in first, said
    shutil.rmtree(laptop.index)
    assert ship(python, laptop)[0] == first
    (project / "acme_ups/page.html").write_text("edited")
    assert ship(python, laptop)[0].get("acme_ups/page.html") != b"page"


def test_an_editable_plugin_is_shipped_where_no_index_has_ever_answered(python, laptop):
    project = install_editable(laptop, {"acme_ups/page.html": "page", ".gitignore": "secrets.*"})
    subprocess.run(["git", "init", "--quiet"], cwd=project, check=True)
    subprocess.run(["git", "add", "."], cwd=project, check=True)
    (project / "acme_ups/new.py").write_text("new")
    (project / "acme_ups/secrets.py").write_text("hunter2")
    files, said = ship(python, laptop)
    assert files.keys() >= {"acme_ups/__init__.py", "acme_ups/new.py", "acme_ups/page.html"}, said
    assert ("acme_ups/secrets.py" in files) == (python != sys.executable)


@pytest.mark.thorough
def test_a_file_that_is_not_in_git_is_not_shipped_without_a_wheel(laptop):
    install_editable(laptop, {"acme_ups/secrets.yaml": "hunter2"})
    files, said = ship(sys.executable, laptop)
    assert "acme_ups/secrets.yaml" not in files
    assert "secrets.yaml could be private" in said


@pytest.mark.thorough
def test_an_extra_may_be_named_if_its_libraries_are_installed(python, laptop, tmp_path):
    home = tmp_path / "venv"
    venv.create(home, symlinks=True)
    site = next(home.glob("lib/*/site-packages"))
    kairos = next(Path(python).parents[1].glob("lib/*/site-packages"))
    (site / "kairos.pth").write_text(f"import site; site.addsitedir({str(kairos)!r})\n")
    files = {
        "acme_ups.py": PLUGIN.format("commands", "acme"),
        "INFO/entry_points.txt": "[kairos.plugins]\nups = acme_ups\n",
    }
    laptop.publish("acme_ups", files, "acme-mqtt; extra == 'mqtt'\nProvides-Extra: mqtt")
    command = [home / "bin/python", "-P", "-m", "kairos_app.cli", "plugins", "install", "acme-ups[mqtt]"]
    if python == sys.executable:
        refused = subprocess.run(command, capture_output=True, text=True, check=False)
        assert "the extra mqtt needs acme-mqtt" in refused.stderr
        assert (refused.returncode, list(site.glob("acme*"))) == (1, [])
    shutil.unpack_archive(laptop.publish("acme_mqtt", {"acme_mqtt.py": ""}), site, "zip")
    subprocess.run(command, check=True)
    assert (site / "acme_ups.py").exists()
