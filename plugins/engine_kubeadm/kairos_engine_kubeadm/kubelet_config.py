"""Makes `kubeadm.kubelet` take effect on a node that has already joined.

kubeadm writes the kubelet's config.yaml from a ConfigMap, which holds the first master's values. This machine's values
override those in a drop-in file. But a drop-in cannot remove a key. So the keys with which this machine joined are
recorded, and one that the user removes later is reset in config.yaml, and by a master in the ConfigMap.

Source: kubernetes.io, tasks/administer-cluster/kubelet-config-file, and kubeadm's componentconfigs/kubelet.go.
"""

from __future__ import annotations

import json
from ipaddress import IPv4Network
from typing import Any

import yaml

from kairos_core import EngineError
from kairos_core.yaml.verbatim import as_go_reads, load_verbatim
from kairos_engine_kubeadm import paths
from kairos_engine_kubeadm.configuration import kubelet_config
from kairos_engine_kubeadm.settings import KubeadmSettings
from kairos_sdk.engine.manifests import format_manifest
from kairos_sdk.service.arguments import argument_value
from kairos_sdk.service.definition import File
from kairos_sdk.service.installed_files import Disk
from kairos_sdk.service.nested_settings import leaves_of

_RESOLVED = "/run/systemd/resolve/resolv.conf"
_HEADER = (("apiVersion",), ("kind",))


class KubeletConfig:
    """The kubelet's configuration on this machine. Its methods raise EngineError."""

    def __init__(self, disk: Disk, settings: KubeadmSettings) -> None:
        self._disk = disk
        self._settings = settings
        self._wanted = {path: value for path, value in leaves_of(settings.kubelet).items() if path not in _HEADER}

    @property
    def drop_in_path(self) -> str:
        directory = argument_value(self._settings.kubelet_args, "config-dir") or paths.KUBELET_DROP_INS
        return f"{directory}/00-kairos.conf"

    def drop_in(self) -> File | None:
        """Return the file with this machine's values, or None if the kubelet has them without it.

        Once written, the file stays, because taking it away would restart the kubelet.
        """
        file = File(self.drop_in_path, format_manifest([kubelet_config(self._settings)]))
        try:
            present = leaves_of(_parsed(self._disk.read(paths.KUBELET_CONFIG) or ""))
            differs = any(present.get(path) != value for path, value in self._wanted.items())
            return file if differs or self.removed() or self._disk.read(file.path) is not None else None
        except EngineError:  # a preview may run without root
            return file if self._wanted else None

    def removed(self) -> list[tuple[str, ...]]:
        """Return the keys that this machine had when it joined, and has no more."""
        try:
            recorded = map(tuple, json.loads(self._disk.read(paths.KUBELET_KEYS) or "[]"))
            return [path for path in recorded if path not in self._wanted]
        except ValueError, TypeError:
            raise EngineError(f"{paths.KUBELET_KEYS} is damaged. Remove it.") from None

    def converge(self) -> None:
        """Record this machine's keys if that was not done yet, and reset the removed ones in config.yaml."""
        if self._disk.read(paths.KUBELET_KEYS) is None:
            self._disk.write(File(paths.KUBELET_KEYS, json.dumps(list(self._wanted))))
        text = self._disk.read(paths.KUBELET_CONFIG)
        if text and (changed := self.without_removed(text)):
            self._disk.write(File(paths.KUBELET_CONFIG, changed))

    def without_removed(self, text: str) -> str:
        """Return a KubeletConfiguration in which the removed keys have their defaults, or "" if they already do."""
        config = _parsed(text)
        defaults = self._defaults()
        present = leaves_of(config)
        stale = [path for path in self.removed() if path in present and present[path] != defaults.get(path)]
        for path in stale:
            _reset(config, path, defaults.get(path))
        return format_manifest([config]) if stale else ""

    def _defaults(self) -> dict[tuple[str, ...], Any]:
        """Return the values that kubeadm sets where the kubelet's own default is different."""
        domain = leaves_of(self._settings.cluster).get(("networking", "dnsDomain"), "cluster.local")
        return {
            ("authentication", "x509", "clientCAFile"): paths.CA_CERTIFICATE,
            ("cgroupDriver",): "systemd",
            ("clusterDNS",): [str(IPv4Network(self._settings.service_range).network_address + 10)],
            ("clusterDomain",): domain,
            ("resolvConf",): _RESOLVED if self._disk.path(_RESOLVED).exists() else None,
            ("rotateCertificates",): True,
            ("staticPodPath",): paths.STATIC_PODS,
        }


def _reset(tree: dict[str, Any], path: tuple[str, ...], default: Any) -> None:
    """Set a key to its default, or delete it. An empty mapping goes too: as `evictionHard`, it turns eviction off."""
    key = path[0]
    if path[1:]:
        _reset(tree[key], path[1:], default)
    else:
        tree[key] = default
    if tree[key] in (None, {}):
        del tree[key]


def _parsed(text: str) -> dict[str, Any]:
    try:
        config = as_go_reads(load_verbatim(text))
    except yaml.YAMLError:
        return {}  # the kubelet reports it
    return config if isinstance(config, dict) else {}
