"""Which of the master's files the programs of `kairos backup test` can see."""

import os
import sys
from pathlib import Path

import pytest
from kairos_fleet.backup_test.sandbox import NamespaceSandbox

pytestmark = pytest.mark.system


def without_python(name):
    """Return a path. If it leads to this Python installation, which the sandbox needs, return its other entries."""
    needed = [Path(each) for each in (*sys.path, sys.prefix, sys.base_prefix)]
    if not any(each.is_relative_to(name) for each in needed):
        return [name]
    others = (entry for entry in Path(name).iterdir() if not any(each.is_relative_to(entry) for each in needed))
    return list(map(str, others))


async def test_the_sandbox_has_the_systems_programs_and_its_own_files_only(tmp_path):
    (tmp_path / "scratch").mkdir()
    (tmp_path / "key").write_text("secret")
    sandbox = NamespaceSandbox(tmp_path / "scratch")
    sandbox.path("/opt/named").mkdir(parents=True)
    sandbox.path("/opt/named/policy").write_text("from the backup")
    of_the_master = [str(tmp_path / "key"), "/etc/shadow", "/usr/local/share", "/usr/share", "/srv", "/boot", "/mnt"]
    assert all(map(os.path.exists, of_the_master))
    of_the_master = [path for name in of_the_master for path in without_python(name)]
    script = 'cat /opt/named/policy; for each; do test ! -e "$each" || echo " $each"; done; test ! -w /usr/bin'
    try:
        assert await sandbox.run(Path("/bin/sh"), ["sh", "-c", script, "sh", *of_the_master]) == "from the backup"
    finally:
        await sandbox.close()
