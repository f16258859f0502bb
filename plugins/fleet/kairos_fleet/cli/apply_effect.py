"""Checks, before `kairos apply` changes anything, that each setting can take effect in this cluster."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Sequence

from kairos_app.doctor.partial_config import read_values
from kairos_core import PluginError, SecretStr, load_engine
from kairos_core.interfaces.cluster_settings import EXTERNAL_DB, ClusterSetting, ClusterSettings, SettingScope
from kairos_fleet.apply.layers import Layer
from kairos_fleet.client.settings import selects
from kairos_fleet.definition.master_settings import shown_text
from kairos_fleet.definition.record import Definition, may_be_same
from kairos_fleet.rollout.planning import Machine
from kairos_sdk.errors import OperationError

_ROLE_BLOCKS = {"k3s": ("k3s", "k3s-agent"), "k0s": ("k0s", "k0s-worker")}
"""By engine: the configuration block of masters, and that of workers."""

_OF_ONE_ROLE = ("args", "env", "replace_args", "replace_env")
"""The keys that both blocks have. Workers read the other keys of the masters' block too, such as `install`."""


def check_effect(
    layer: Layer, definition: Definition, machines: Sequence[Machine], *, has_database: bool = False
) -> list[str]:
    """Raise OperationError for a setting that cannot take effect. Return a warning for each that has no effect now.

    `machines` are all machines of the cluster. With `has_database`, its data is in an external database.
    """
    engine = _engine_of(machines)
    settings = cluster_settings_of(machines)
    if settings is None:
        return []
    shared = definition.shared or {}
    settings.inherit(dict.fromkeys(shared, SecretStr("")))  # so that a default value counts as a change
    values = read_values({".".join(key): text for key, text in layer.values.items()})
    selected = [each for each in machines if selects(layer.selector, each)]
    warnings = list(_check_roles(values, selected, engine))
    for setting in settings.among(values):
        current = shared.get(setting.name)
        is_same = current is not None and may_be_same(current.shown, shown_text(setting.shown))
        is_database = settings.is_database(setting.name)
        # A database may move, because each master checks that it still serves the cluster's data.
        may_change = is_database and (has_database or current is not None)
        if may_change and (is_same or current is None):  # a new password, or masters that do not report the address
            continue
        name = EXTERNAL_DB if is_database and EXTERNAL_DB in values else setting.name
        readers = [each for each in selected if setting.role is None or setting.role.is_master == each.is_master]
        if setting.scope is SettingScope.REGISTRATION:
            warnings += _check_registration(setting, readers, is_for_later_machines=not layer.selector.peers)
        elif readers and len(readers) < sum(each.is_master for each in machines) and setting.role:
            raise OperationError(f"nothing was changed, because all masters need the same {name}. Select them all")
        elif setting.scope is SettingScope.CREATION and definition.shared is not None and not (is_same or may_change):
            how = f"with {current.shown}" if current else "without it"
            raise OperationError(
                f"nothing was changed, because {name} counts only when a cluster is created. This one was created "
                f"{how}. Remove it from the file"
            )
    return warnings


def _check_roles(names: Collection[str], selected: Sequence[Machine], engine: str) -> Iterator[str]:
    """Yield a warning for each setting of a role that no selected machine has, unless the other role gets it too."""
    roles = {each.is_master for each in selected}
    if len(roles) != 1 or engine not in _ROLE_BLOCKS:
        return
    of_masters, of_workers = _ROLE_BLOCKS[engine]
    if selected[0].is_master:
        unread, read = of_workers, of_masters
        advice = "is for workers, and no selected machine is one. A master reads"
    else:
        unread, read = of_masters, of_workers
        advice = "is for masters, and no selected machine is one. A worker reads"
    for name in names:
        block, _, key = name.partition(".")
        if block == unread and key.partition(".")[0] in _OF_ONE_ROLE and f"{read}.{key}" not in names:
            yield f"{name} {advice} {read}.{key}"


def _check_registration(
    setting: ClusterSetting, readers: Sequence[Machine], *, is_for_later_machines: bool
) -> list[str]:
    names = ", ".join(each.name for each in readers[:5] if each.kubernetes) + (" and others" if readers[5:] else "")
    if not any(each.kubernetes for each in readers):
        return []
    problem = f"{setting.name} counts only when a Node is created, so it has no effect on {names}"
    if not is_for_later_machines:
        raise OperationError(f"nothing was changed, because {problem}. Change the Node with kubectl")
    return [f"{problem}. Machines that join later get it. Change the existing Nodes with kubectl"]


def _engine_of(machines: Sequence[Machine]) -> str:
    return next((each.engine for each in machines if each.is_master and each.engine), "")


def cluster_settings_of(machines: Sequence[Machine]) -> ClusterSettings | None:
    """Return what the engine of these machines knows about settings, or None if it is not installed here."""
    engine = _engine_of(machines)
    try:
        return load_engine(engine).cluster_settings() if engine else None
    except PluginError:  # this machine lacks the engine's plugin; the machines still test the change
        return None
