"""A fake of the Kairos OS' `kairos-agent start`: merges the cloud-configs, runs bundles once, and calls the provider.

It reads only local files and bundles, and runs no stages. Source: kairos-io/kairos, agent/internal/agent/agent.go.
"""

from __future__ import annotations

import json
import os
import shutil
import subprocess
import sys
from contextlib import suppress
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

import yaml

_DIRECTORIES = ("/etc/kairos", "/usr/local/cloud-config", "/oem")
_FIRST_BOOT = Path("/usr/local/.kairos/sentinel_firstboot")


def _merge(old: Any, new: Any) -> Any:
    if isinstance(old, dict) and isinstance(new, dict):
        return old | {key: _merge(old.get(key), value) for key, value in new.items()}
    if isinstance(old, list):
        return old + [each for each in new if each not in old]
    return new


def _run_bundle(target: str) -> None:
    with TemporaryDirectory() as work:
        subprocess.run(["tar", "-xf", target.removeprefix("run://")], cwd=work, check=True)
        for layer in json.loads(Path(work, "manifest.json").read_text())[0]["Layers"]:
            subprocess.run(["tar", "-xzf", layer], cwd=work, check=True)
        subprocess.run(["sh", "run.sh"], cwd=work, check=True)


def _first_boot(config: dict[str, Any]) -> None:
    for bundle in config.get("bundles", ()):
        try:
            _run_bundle(bundle["targets"][0])
        except subprocess.CalledProcessError as error:
            if config.get("fail_on_bundles_errors"):
                sys.exit(str(error))
    _FIRST_BOOT.parent.mkdir(exist_ok=True)
    _FIRST_BOOT.touch()


def _bootstrap(config: str) -> None:
    if provider := shutil.which("agent-provider-kairos", path=f"{os.environ['PATH']}:/system/providers"):
        event = json.dumps({"name": "agent.bootstrap", "data": json.dumps({"config": config}), "file": ""})
        response = json.loads(subprocess.check_output([provider, "agent.bootstrap"], input=event, text=True))
        sys.stdout.write(f"{response.get('state', '')}\n")
        sys.exit(response.get("error"))


def _start() -> None:
    files = [file for directory in _DIRECTORIES for file in sorted(Path(directory).rglob("*.y*ml"))]
    sources = [file for file in files if "#cloud-config" in file.read_text().splitlines()[:10]]
    config: dict[str, Any] = {}
    for file in sources:
        with suppress(yaml.YAMLError):
            config = _merge(config, yaml.safe_load(file.read_text()) or {})
    if not _FIRST_BOOT.exists():
        _first_boot(config)
    comment = "".join(f"# - {file}\n" for file in sources)
    _bootstrap(f"#cloud-config\n\n# Sources:\n{comment}\n{yaml.safe_dump(config)}")


if __name__ == "__main__" and sys.argv[1:] == ["start"]:
    _start()
