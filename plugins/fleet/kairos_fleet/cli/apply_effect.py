"""Checks, before `kairos apply` changes anything, that each setting can take effect in this cluster."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from contextlib import suppress

from kairos_core import PluginError, SecretStr, load_engine, load_yaml
from kairos_core.interfaces.cluster_settings import ClusterSetting, SettingScope
from kairos_fleet.apply.layers import (
    Layer,
    Values,
)
from kairos_fleet.client.settings import selects
from kairos_fleet.definition.master_settings import shown_text
from kairos_fleet.definition.record import Definition, may_be_same
from kairos_fleet.errors import FleetError
from kairos_fleet.rollout.planning import Machine


def check_effect(layer: Layer, definition: Definition, machines: Sequence[Machine]) -> list[str]:
    """Raise FleetError for a setting that cannot take effect. Return a warning for each that reaches only new machines.

    `machines` are all machines of the cluster.
    """
    engine = next((each.engine for each in machines if each.is_master and each.engine), "")
    selected = [each for each in machines if selects(layer.selector, each)]
    warnings = []
    for setting in _cluster_settings(engine, layer.values, definition.shared or ()):
        readers = [each for each in selected if setting.role is None or setting.role.is_master == each.is_master]
        if setting.scope is SettingScope.REGISTRATION:
            warnings += _check_registration(setting, readers, is_for_later_machines=not layer.selector.peers)
        elif readers and len(readers) < sum(each.is_master for each in machines) and setting.role:
            raise FleetError(f"nothing was changed, because all masters need the same {setting.name}. Select them all")
        elif setting.scope is SettingScope.CREATION and definition.shared is not None:
            current = definition.shared.get(setting.name)
            if current is None or not may_be_same(current.shown, shown_text(setting.shown)):
                how = f"with {current.shown}" if current else "without it"
                raise FleetError(
                    f"nothing was changed, because {setting.name} counts only when a cluster is created. This one was "
                    f"created {how}. Remove it from the file"
                )
    return warnings


def _check_registration(
    setting: ClusterSetting, readers: Sequence[Machine], *, is_for_later_machines: bool
) -> list[str]:
    names = ", ".join(each.name for each in readers[:5] if each.kubernetes) + (" and others" if readers[5:] else "")
    if not any(each.kubernetes for each in readers):
        return []
    problem = f"{setting.name} counts only when a Node is created, so it has no effect on {names}"
    if not is_for_later_machines:
        raise FleetError(f"nothing was changed, because {problem}. Change the Node with kubectl")
    return [f"{problem}. Machines that join later get it. Change the existing Nodes with kubectl"]


def _cluster_settings(engine: str, values: Values, shared: Iterable[str]) -> Sequence[ClusterSetting]:
    with suppress(PluginError):  # this machine lacks the engine's plugin; the machines still test the change
        if engine and (settings := load_engine(engine).cluster_settings()):
            settings.inherit(dict.fromkeys(shared, SecretStr("")))  # so that a default value counts as a change
            return settings.among({".".join(key): load_yaml(each.yaml) for key, each in values.items()})
    return ()
