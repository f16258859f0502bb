"""Checks that containerd's settings suit the kubelet.

Source: kubernetes.io, setup/production-environment/container-runtimes; containerd.io, docs/cri/config.
"""

from __future__ import annotations

import subprocess
import tomllib
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from kairos_core import Finding, Severity
from kairos_engine_kubeadm.pod_network import CNI_PLUGINS
from kairos_engine_kubeadm.programs import find
from kairos_engine_kubeadm.settings import KubeadmSettings

_CRI_1, _CRI_2 = "io.containerd.grpc.v1.cri", "io.containerd.cri.v1.runtime"
"""The plugin that has the settings for Kubernetes, in containerd 1 and 2."""

_EDIT = "in /etc/containerd/config.toml, {}; then: systemctl restart containerd"


def read_config(root: Path) -> dict[str, Any]:
    """Return containerd's effective configuration; empty if containerd is not running or does not tell."""
    try:
        if (program := find("containerd", root)) and (root / "run/containerd/containerd.sock").exists():
            dump = subprocess.run([program, "config", "dump"], capture_output=True, text=True, timeout=30, check=True)
            return tomllib.loads(dump.stdout)
    except (OSError, ValueError, subprocess.SubprocessError):
        pass
    return {}


def examine_config(root: Path, config: dict[str, Any], settings: KubeadmSettings, plugins_in: str) -> Iterator[Finding]:
    """Yield the problems of containerd's configuration. `plugins_in` is the directory that has the CNI plugins."""
    if {"cri", _CRI_1, _CRI_2} & set(config.get("disabled_plugins") or ()):
        yield _problem("containerd's CRI plugin is disabled", "remove it from disabled_plugins")
        return
    plugins = config.get("plugins", {})
    name = _CRI_2 if _CRI_2 in plugins else _CRI_1
    if not (cri := plugins.get(name)):
        return
    runtime = cri.get("containerd", {}).get("default_runtime_name") or "runc"
    options = cri.get("containerd", {}).get("runtimes", {}).get(runtime, {}).get("options", {})
    theirs = "systemd" if options.get("SystemdCgroup") else "cgroupfs"
    ours = settings.kubelet.get("cgroupDriver", "systemd")
    if name == _CRI_1 and theirs != ours:  # containerd 2 tells the kubelet its driver
        table = f'[plugins."{name}".containerd.runtimes.{runtime}.options]'
        message = f"containerd uses the cgroup driver {theirs} and the kubelet {ours}, so pods would keep restarting"
        yield _problem(message, f"set SystemdCgroup = {str(ours == 'systemd').lower()} under {table}")
    cni = cri.get("cni", {})
    searched = [each for each in (cni.get("bin_dir"), *cni.get("bin_dirs", ())) if each]
    has_all = all(any((root / each.lstrip("/") / plugin).exists() for each in searched) for plugin in CNI_PLUGINS)
    if plugins_in and searched and not has_all:
        message = f"containerd looks for CNI plugins in {', '.join(searched)}, but they are in {plugins_in}"
        value = f'bin_dirs = ["{plugins_in}"]' if cni.get("bin_dirs") else f'bin_dir = "{plugins_in}"'
        yield _problem(message, f'set {value} under [plugins."{name}".cni]')


def _problem(message: str, change: str) -> Finding:
    return Finding("containerd", Severity.WRONG, message, _EDIT.format(change))
