"""Finds the keys of k0s.yaml and the flags that belong to the cluster, and adds inherited ones to a controller's.

Source: docs.k0sproject.io, pages configuration, dynamic-configuration and worker-node-config.
"""

from __future__ import annotations

import json
import re
import shlex
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from typing import Any

from kairos_core import EngineError, Role, SecretStr
from kairos_core.interfaces.cluster_settings import EXTERNAL_DB, ClusterSetting, SettingScope, files_in_option
from kairos_engine_k0s.arguments import ADDING, KUBELET, SWITCHES, is_on, parse_arguments
from kairos_engine_k0s.configuration import METRICS_PORT
from kairos_engine_k0s.launch import CONFIG, parsed_yaml
from kairos_engine_k0s.settings import ControllerSettings
from kairos_sdk.service.arguments import Argument, argument_value
from kairos_sdk.service.installed_files import Disk
from kairos_sdk.service.nested_settings import NestedSettings, leaves_of

_SPEC = "k0s.config.spec."
_OF_ONE_MACHINE = re.compile(
    r"api\.(address|onlyBindToAddress)|storage\.etcd\.peerAddress|installConfig\..*|network\.controlPlaneLoadBalancing\..*"
    r"|.*\.extraArgs\.(name|.*address|(listen|advertise|initial)-.*)"
)
_CREATION = re.compile(
    r"network\.(podCIDR|serviceCIDR|clusterDomain|provider|dualStack\..*)"
    r"|storage\.(type|kine\.dataSource|etcd\.externalCluster\.(endpoints|etcdPrefix))"
)
_STORAGE = f"{_SPEC}storage.type"
_DATA_SOURCE = f"{_SPEC}storage.kine.dataSource"
_EXTERNAL_ETCD = f"{_SPEC}storage.etcd.externalCluster.endpoints"
_ENCRYPTION = "api.extraArgs.encryption-provider-config"
_DYNAMIC = "--enable-dynamic-config"
_FLAGS = {
    "--single": SettingScope.CREATION,
    "--disable-components": SettingScope.SHARED,
    _DYNAMIC: SettingScope.SHARED,
    "--enable-k0s-cloud-provider": SettingScope.SHARED,
    "--enable-metrics-scraper": SettingScope.SHARED,
    "--feature-gates": SettingScope.SHARED,
    "--kube-controller-manager-extra-args": SettingScope.SHARED,
    "--labels": SettingScope.REGISTRATION,
    "--no-taints": SettingScope.REGISTRATION,
    "--node-labels": SettingScope.REGISTRATION,
    "--register-with-taints": SettingScope.REGISTRATION,
    "--taints": SettingScope.REGISTRATION,
}
_DEFAULTS = {
    **{f"--{name}": name == "no-taints" for name in SWITCHES},
    f"{_SPEC}network.clusterDomain": "cluster.local",
    f"{_SPEC}network.dualStack.enabled": False,
    f"{_SPEC}network.kuberouter.metricsPort": METRICS_PORT,
    f"{_SPEC}network.podCIDR": "10.244.0.0/16",
    f"{_SPEC}network.provider": "kuberouter",
    f"{_SPEC}network.serviceCIDR": "10.96.0.0/12",
    _STORAGE: "etcd",
}
_MADE_BY_K0S = re.compile(
    r".*/k0s/pki/(etcd/.*|(ca|sa|server|admin|ccm|scheduler|konnectivity|k0s-api|front-proxy-\w+|apiserver-[\w-]+)\.\w+)"
)


class K0sClusterSettings(NestedSettings):
    """The cluster's settings in the section `k0s`, which the callback `controller` returns."""

    def __init__(self, disk: Disk, controller: Callable[[], ControllerSettings]) -> None:
        super().__init__(_DEFAULTS)
        self._disk = disk
        self._controller = controller
        self._external_db = ""
        self._inherited_db: SecretStr | None = None

    def use_database(self, endpoint: SecretStr | None) -> None:
        self._external_db = endpoint.get_secret_value() if endpoint else ""

    def is_database(self, name: str) -> bool:
        return name in (_STORAGE, _DATA_SOURCE, _EXTERNAL_ETCD)

    def inherit(self, values: Mapping[str, SecretStr]) -> None:
        super().inherit(values)
        self._inherited_db = None
        with suppress(KeyError, ValueError):  # the cluster has no database, or `among` needs only the names
            path, value = json.loads(values[_DATA_SOURCE].get_secret_value())
            if path == [EXTERNAL_DB]:
                self._inherited_db = SecretStr(str(value))
        if self._external_db:
            self.inherited = {
                path: each for path, each in self.inherited.items() if not self.is_database(".".join(path))
            }

    def missing_database(self) -> SecretStr | None:
        """Return the inherited value of `EXTERNAL_DB`. A data source in `k0s.config` overrides it."""
        return self._inherited_db

    def scope_of(self, name: str) -> SettingScope | None:
        key = name.removeprefix(_SPEC)
        if key == name or _OF_ONE_MACHINE.fullmatch(key):
            return _FLAGS.get(name)
        if _CREATION.fullmatch(key):
            return SettingScope.CREATION
        return SettingScope.PERMANENT if key == _ENCRYPTION else SettingScope.SHARED

    def files_of(self, name: str, value: Any) -> Sequence[str]:
        return [path for path in _files(name, value) if not self.is_generated(path)]

    def is_generated(self, path: str) -> bool:
        return bool(_MADE_BY_K0S.fullmatch(path))

    def own(self) -> Sequence[ClusterSetting]:
        found = self._with_database(self.settings_in(self._tree()), self._external_db)
        return [each for each in found if each.scope is not SettingScope.REGISTRATION]

    def among(self, values: Mapping[str, Any]) -> Sequence[ClusterSetting]:
        masters = self.settings_in({**values, **_flags(values.get("k0s.args") or ())})
        masters = self._with_database(masters, str(values.get(EXTERNAL_DB) or ""))
        workers = self.settings_in(_flags(values.get("k0s-worker.args") or ()))
        if self.has_inherited(_DYNAMIC):  # k0s then reads only a controller's own keys from the file
            masters = [replace(each, scope=SettingScope.CREATION) if _is_dynamic(each) else each for each in masters]
        return [
            *masters,
            *(replace(one, role=Role.WORKER) for one in workers if one.scope is SettingScope.REGISTRATION),
        ]

    def of_controller(self) -> ControllerSettings:
        """Return this machine's settings together with the inherited ones. Raises EngineError."""
        block = self._block()
        own = self._tree()
        whole = self.completed(own)
        if path := _own_file(block):
            for name in map(".".join, leaves_of(whole).keys() - leaves_of(own).keys()):
                if name.startswith(_SPEC) and self.scope_of(name) is not SettingScope.SHARED:
                    key = name.removeprefix("k0s.config.")
                    raise EngineError(f"{path} lacks {key}, which the cluster has. Copy it from another master's file.")
        flags = [Argument(name[2:], None if whole[name] is True else whole[name]) for name in whole if name not in own]
        arguments = (*block.args, *(shlex.quote(str(each)) for each in flags))
        return replace(block, args=arguments, config=whole["k0s"]["config"])

    def _with_database(self, settings: list[ClusterSetting], external_db: str) -> list[ClusterSetting]:
        """Add the keys that `EXTERNAL_DB` stands for.

        Their values have its path, so that a machine's own `EXTERNAL_DB` overrides them. An inherited key would
        otherwise undo a change of the password.
        """
        names = {each.name for each in settings}
        keys = {_STORAGE: "kine", _DATA_SOURCE: external_db} if external_db else {}
        return settings + [
            replace(each, value=SecretStr(json.dumps([[EXTERNAL_DB], keys[each.name]])))
            for each in self.settings_in(keys)
            if each.name not in names
        ]

    def _block(self) -> ControllerSettings:
        controller = self._controller()
        return ControllerSettings() if controller.enabled is False else controller

    def _tree(self) -> dict[str, Any]:
        block = self._block()
        path = _own_file(block)
        config = parsed_yaml(self._disk.read(path) or "") if path else block.config
        return {"k0s": {"config": config if isinstance(config, Mapping) else {}}, **_flags(block.args)}


def _files(name: str, value: Any) -> list[str]:
    """Return the files in a value, which may be a list, a mapping, or flags as in `rawArgs`."""
    if isinstance(value, Mapping):
        return [path for key, each in value.items() for path in _files(str(key), each)]
    if isinstance(value, list):
        return [path for each in value for path in _files(name, each)]
    flags = re.findall(r"--([\w-]+)[= ](\S+)", str(value)) if name.lower().endswith("args") else [(name, str(value))]
    return [path for flag in flags for path in files_in_option(*flag)]


def _own_file(block: ControllerSettings) -> str | None:
    """Return the path of the user's k0s.yaml, if k0s reads that and not the file from Kairos."""
    return argument_value(map(str, parse_arguments(block.args)), "config") or (CONFIG if block.replace_args else None)


def _is_dynamic(setting: ClusterSetting) -> bool:
    return setting.name.startswith(_SPEC) and not setting.name.startswith((f"{_SPEC}api.", f"{_SPEC}storage."))


def _flags(items: Iterable[Any]) -> dict[str, Any]:
    """Return the values of the known flags by name, including those for the kubelet."""
    try:
        arguments = parse_arguments(map(str, items))
    except ValueError:
        raise EngineError(
            "an argument of k0s has a quote that is not closed. Fix k0s.args or k0s-worker.args."
        ) from None
    found: dict[str, Any] = {}
    for each in arguments:
        name = f"--{each.name}"
        if each.name == KUBELET:
            words = (word.partition("=") for word in (each.value or "").split())
            found |= {key: value for key, _, value in words if _FLAGS.get(key) is SettingScope.REGISTRATION}
        elif each.name in SWITCHES:
            found[name] = is_on([str(each)], each.name)
        else:
            found[name] = f"{found[name]},{each.value}" if each.name in ADDING and name in found else each.value
    return {name: value for name, value in found.items() if name in _FLAGS}
