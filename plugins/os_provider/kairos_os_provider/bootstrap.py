"""Handles the event `agent.bootstrap`: saves the merged cloud-config, and installs the agent's service for it.

Source of the steps: kairos-io/provider-kairos, internal/provider/bootstrap.go.
"""

from __future__ import annotations

import asyncio
import subprocess
import sys
import tempfile
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import yaml

from kairos_app.install.installer import installed_configs
from kairos_core import ConfigError
from kairos_core.host.files import write_whole
from kairos_core.yaml.verbatim import as_go_reads, load_verbatim
from kairos_os_provider import image, paths, rejection, sources
from kairos_os_provider.stages import run_logged, run_stage
from kairos_sdk.host.files import read_or_empty
from kairos_sdk.host.trees import delete_tree

HOOK = Path("/usr/bin/kairos-agent.bootstrap.hook")

_SAVED = "cloud-config.yaml"
_NOT_CONFIGURED = "no p2p network or Kubernetes is configured"
_VALIDATE = "For the file and line, run: sudo /usr/local/bin/kairos validate"

_ENGINE_BLOCKS = {"k3s": "k3s", "k3s-agent": "k3s", "k0s": "k0s", "k0s-worker": "k0s"}
"""The engine that each block enables, in upstream's order of precedence."""


def bootstrap(config: str) -> str:
    """Start the agent with this cloud-config, and return a message for the boot log. Raises ConfigError, OSError.

    The agent restarts only if the configuration has changed. After an invalid or incomplete one, it keeps the previous
    one. That is no error, because systemd would then restart kairos-agent every five seconds.
    """
    previous = _previous()
    try:
        directory = _accept(config, previous)
    except ConfigError as error:
        if previous is None:
            raise
        _refuse_upstream_installation()
        rejection.record(str(error))
        return f"Warning: {rejection.KEPT}: {error}\n{_start(previous)}"
    if directory is None:
        rejection.record(_NOT_CONFIGURED if previous else "")
        return _NOT_CONFIGURED
    rejection.record("")
    return _start(directory)


def _previous() -> Path | None:
    """Return the directory of the configuration in use. A newer one is left from an interrupted run."""
    oldest = min(paths.STATE.glob(f"config-*/{_SAVED}"), key=lambda file: file.stat().st_mtime, default=None)
    return oldest.parent if oldest else None


def _accept(config: str, previous: Path | None) -> Path | None:
    """Save a cloud-config, and return its directory; None if it has nothing to run. Raises ConfigError, OSError."""
    if previous and (before := read_or_empty(previous / _SAVED)) != config:
        if problem := sources.file_problem(config):
            raise ConfigError(f"{problem}\n{_VALIDATE}")
        if sources.has_lost_url(config, before):
            raise ConfigError(rejection.LOST_URL)
    blocks = _blocks(config)
    has_network = blocks["p2p"] or any("network_token" in blocks[name] for name in ("kairos", "c3os"))
    enabled = [engine for name, engine in _ENGINE_BLOCKS.items() if _is_enabled(blocks[name])]
    if not has_network and not enabled:
        return None
    _refuse_upstream_installation()
    files = {_SAVED: config}
    if has_network and (enabled[0] if enabled else image.installed_engine()) == "k0s":
        files["00-defaults.yaml"] = "p2p: {plugins: {engine: k0s}}\n"
    return _find_saved(files) or _save(files)


def _start(directory: Path) -> str:
    """Run the boot's stage, and install the service for a saved configuration. Raises ConfigError, OSError."""
    warnings = [asyncio.run(run_stage("kairos-agent.bootstrap"))]
    if HOOK.exists():
        warnings.append(asyncio.run(run_logged(str(HOOK))))
    try:
        report = run_kairos("install", f"--config={directory}")
    except ConfigError as error:
        if str(directory) not in installed_configs():
            raise
        report = str(error)  # the service is installed, and the doctor has found a problem
    for older in set(paths.STATE.glob("config-*")) - {directory}:
        delete_tree(older)
    return "\n".join([*(f"Warning: {warning}" for warning in warnings if warning), report])


def run_kairos(*arguments: str) -> str:
    """Run a `kairos` command of this installation, and return its output. Raises ConfigError with its error."""
    command = [sys.executable, "-P", "-m", "kairos_app.cli", *arguments]
    done = subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, text=True, check=False)
    output = (done.stderr + done.stdout).strip()
    if done.returncode:
        raise ConfigError(output.removeprefix("Error: "))
    return output


def _blocks(config: str) -> dict[str, dict[str, Any]]:
    """Return the cloud-config sections that decide whether Kairos runs. A missing section is returned empty."""
    try:
        document = as_go_reads(load_verbatim(config)) or {}
    except yaml.YAMLError, ValueError, RecursionError:
        document = None  # the parser's message would quote the text, which holds secrets
    if not isinstance(document, dict):
        raise ConfigError(f"the cloud-config from kairos-agent is not a YAML mapping. {_VALIDATE}")
    blocks = {name: _as_mapping(document.get(name)) for name in ("p2p", "kairos", "c3os", *_ENGINE_BLOCKS)}
    for key, value in document.items():
        name, _, rest = str(key).partition(".")
        if rest and name in blocks:
            blocks[name][rest] = value
    return blocks


def _as_mapping(block: object) -> dict[str, Any]:
    """Return a block as a mapping, which is empty only if the block is."""
    if isinstance(block, dict):
        return block
    return {"": block} if block else {}


def _is_enabled(block: Mapping[str, Any]) -> bool:
    return block.get("enabled", block.get("enable")) is True


def _refuse_upstream_installation() -> None:
    if found := next(filter(Path.exists, image.UPSTREAM_FILES), None):
        raise ConfigError(
            f"the upstream provider-kairos has already set up this machine ({found} exists), so nothing was changed. "
            "The two providers cannot share a cluster. To switch, reinstall the machine, and deploy your workloads "
            "again."
        )


def _find_saved(files: Mapping[str, str]) -> Path | None:
    wanted = {name: text.encode() for name, text in files.items()}
    saved = sorted(paths.STATE.glob("config-*"))
    return next((each for each in saved if {file.name: file.read_bytes() for file in each.iterdir()} == wanted), None)


def _save(files: Mapping[str, str]) -> Path:
    """Validate and save a configuration. It gets a new directory, so that `kairos install` restarts the agent."""
    paths.STATE.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
    paths.STATE.mkdir(mode=0o700, exist_ok=True)
    directory = Path(tempfile.mkdtemp(prefix="config-", dir=paths.STATE))
    try:
        for name, text in files.items():
            write_whole(directory / name, text.encode())
        run_kairos("validate", str(directory))
    except (ConfigError, OSError) as error:
        delete_tree(directory)
        if isinstance(error, OSError):
            raise
        problems = str(error).replace(str(directory / _SAVED), "the merged cloud-config")
        raise ConfigError(f"{problems}\n{_VALIDATE}") from None
    return directory
