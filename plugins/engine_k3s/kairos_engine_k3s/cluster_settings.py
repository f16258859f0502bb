"""Finds the flags of k3s that belong to the cluster, and adds inherited ones to a server's arguments.

Each item of `--disable` and `--tls-san`, and each option of a component (`--kube-apiserver-arg=audit-log-path`), is a
setting of its own. So a master that has one of them still inherits the others.

Source: docs.k3s.io, cli/server ("Critical Configuration Values"), and k3s-io/k3s pkg/cli/cmds/server.go.
"""

from __future__ import annotations

import os
import re
import shlex
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any

from kairos_core import EngineError, Role, SecretStr
from kairos_core.interfaces.changes import Effect, MachineChange, SettingChange
from kairos_core.interfaces.cluster_settings import (
    EXTERNAL_DB,
    ClusterSetting,
    ClusterSettings,
    SettingScope,
    files_in_option,
)
from kairos_core.system.files import is_present
from kairos_engine_k3s.arguments import SECRET, SWITCHES, parse_arguments
from kairos_engine_k3s.binary import find_program, undefined_flags
from kairos_engine_k3s.configuration import read_configuration
from kairos_engine_k3s.effects import flag_changes, setting_changes
from kairos_engine_k3s.flags import FLANNEL_VARIABLES, Kind, flag_for_variable, flag_of
from kairos_engine_k3s.launch import DATA_DIRECTORY, Launch
from kairos_engine_k3s.settings import ServerSettings
from kairos_sdk.datastore.operations import datastore_errors
from kairos_sdk.service.arguments import Argument
from kairos_sdk.service.installed_files import Disk
from kairos_sdk.service.nested_settings import shown_value

_DATABASE = "--datastore-endpoint"
_EXTERNAL_DB = "external-db"
"""Stands for `EXTERNAL_DB` in a saved value of `_DATABASE`; k3s has no such flag.
An inherited flag would override a machine's own `EXTERNAL_DB`, and so undo a change of the password."""

_WITHOUT_ENCRYPTION = (
    *("--secrets-encryption", "--kube-apiserver-arg=encryption-provider-config"),  # the user has decided
    *("--token", "--token-file"),  # the user's token may open an existing cluster in the database
)
"""With any of these flags, Kairos does not turn on the encryption of Secrets."""

_ITEMS = ("disable", "tls-san")
_LASTING = (SettingScope.CREATION, SettingScope.PERMANENT)
_MADE_BY_K3S = re.compile(
    r".*/server/(tls/((client|server|serving|request-header|service|dynamic)[-.].*|(etcd|kube-[^/]*|temporary-certs)/.*)"
    r"|cred/(passwd|ipsec\.psk|encryption-(config|state)\.json"
    r"|(admin|api-server|cloud-controller|controller|scheduler|supervisor)\.kubeconfig)|db/.*|(agent-|node-)?token)"
)


class K3sClusterSettings(ClusterSettings):
    """The cluster's settings among k3s' flags. `server` returns the section `k3s` that is in use."""

    def __init__(self, disk: Disk, server: Callable[[], ServerSettings]) -> None:
        self._disk = disk
        self._server = server
        self._inherited: dict[str, list[Argument]] = {}
        self._external_db = ""
        self._skipped: dict[object, frozenset[str]] = {}  # by k3s' binary and the keys that it was asked about

    def use_database(self, endpoint: SecretStr | None) -> None:
        self._external_db = endpoint.get_secret_value() if endpoint else ""

    def is_database(self, name: str) -> bool:
        return name == _DATABASE

    def own(self) -> Sequence[ClusterSetting]:
        configured = read_configuration(self._disk, self._server().in_force)
        skipped = self._skipped_keys(configured)
        found = self._settings(self._own([each for each in configured if each.name not in skipped]), Role.MASTER)
        return [each for each in found if each.scope is not SettingScope.REGISTRATION]

    def for_new_cluster(self) -> Sequence[ClusterSetting]:
        """Encrypt the Secrets in an external database, which others run and dump.

        k3s stores the key there only with a cluster's first start, encrypted with the token. In an older cluster, each
        server would make up a key of its own. Source: k3s-io/k3s, pkg/cluster/storage.go.
        """
        server = self._server().in_force
        own = self._own(read_configuration(self._disk, server))
        if _DATABASE not in own or server.replace_args or not own.keys().isdisjoint(_WITHOUT_ENCRYPTION):
            return ()
        directory = own["--data-dir"][-1].value if "--data-dir" in own else DATA_DIRECTORY
        has_run = is_present(self._disk.path(f"{directory}/server/token"))
        if has_run and not is_present(self._disk.path(f"{directory}/server/cred/encryption-config.json")):
            return ()
        return self._settings(_by_name([Argument("secrets-encryption")]), Role.MASTER)

    def among(self, values: Mapping[str, Any]) -> Sequence[ClusterSetting]:
        masters = _by_name(_flags_among(values, is_master=True))
        workers = self._settings(_by_name(_parsed(values.get("k3s-agent.args"))), Role.WORKER)
        return [
            *self._settings(masters, Role.MASTER),
            *(each for each in workers if each.scope is SettingScope.REGISTRATION),
        ]

    def changes(self, change: MachineChange) -> Sequence[SettingChange]:
        before = _values(_flags_among(change.before, is_master=change.is_master))
        after = _values(_flags_among(change.after, is_master=change.is_master))
        if change.is_master:
            inherited = {name: shown for name, shown in change.shared.items() if name not in before}
            before = inherited | before
            lasting = {name: value for name, value in before.items() if flag_of(name).scope in _LASTING}
            after = inherited | lasting | after
        return [*_flag_changes(before, after, change.version), *setting_changes(change)]

    def is_read_by_workers(self, name: str) -> bool:
        return flag_of(name).effect is Effect.RESTART_ALL

    def inherit(self, values: Mapping[str, SecretStr]) -> None:
        self._inherited = {
            name: _by_name(_parsed([values[name].get_secret_value()])).get(name, [])
            for name in sorted(values)
            if flag_of(name).scope not in (None, SettingScope.REGISTRATION)
        }

    def show(self, name: str, value: SecretStr) -> str | None:
        arguments = _by_name(_parsed([value.get_secret_value()])).get(name)
        return _shown(arguments) if arguments else None

    def is_generated(self, path: str) -> bool:
        return bool(_MADE_BY_K3S.fullmatch(path))

    def missing(self, configured: Sequence[Argument]) -> list[Argument]:
        """Return the inherited flags that this server lacks. `configured` are the flags from k3s' config.yaml."""
        own = self._own(configured)
        return [
            argument
            for name, arguments in self._inherited.items()
            if arguments and name not in own and not _is_default(name, arguments)
            for argument in arguments
            if argument.name != _EXTERNAL_DB
        ]

    def missing_database(self, configured: Sequence[Argument]) -> SecretStr | None:
        """Return the inherited value of `EXTERNAL_DB`, unless this server has a database of its own."""
        inherited = () if _DATABASE in self._own(configured) else self._inherited.get(_DATABASE, ())
        return next((SecretStr(each.value) for each in inherited if each.name == _EXTERNAL_DB and each.value), None)

    def _skipped_keys(self, configured: Sequence[Argument]) -> frozenset[str]:
        """Return the keys of config.yaml that are no flags of this k3s. Blocks.

        A server only warns of them, but a master that inherited them as arguments would not start.
        """
        names = {each.name for each in configured}
        unknown = frozenset(name for name in names if not flag_of(name).is_known)
        program = find_program(self._disk.root) if unknown else None
        if program is None:
            return unknown
        with datastore_errors(f"read {program}"):
            question = (os.stat(program).st_mtime_ns, unknown)
        if question not in self._skipped:
            self._skipped = {question: undefined_flags(program, "server", unknown)}
        return self._skipped[question]

    def _own(self, configured: Sequence[Argument]) -> dict[str, list[Argument]]:
        server = self._server()
        variables = {name: value.get_secret_value() for name, value in server.in_force.env.items()}
        external_db = "" if server.in_force.replace_args else self._external_db
        implied = _implied(variables, external_db, registry=server.embedded_registry and server.enabled is not False)
        given = parse_arguments(server.in_force.args)
        secrets = [each for each in given if each.name in SECRET]  # they become variables, which config.yaml overrides
        return _by_name([*implied, *secrets, *configured, *(each for each in given if each not in secrets)])

    def _settings(self, flags: Mapping[str, list[Argument]], role: Role) -> list[ClusterSetting]:
        return [
            ClusterSetting(
                name=name,
                scope=scope,
                value=SecretStr(shlex.join(map(str, arguments))),
                shown=_shown(arguments),
                files=files_of(arguments),
                role=role,
            )
            for name, arguments in sorted(flags.items())
            if (scope := flag_of(name).scope) and (name in self._inherited or not _is_default(name, arguments))
        ]


def files_of(arguments: Iterable[Argument]) -> tuple[str, ...]:
    """Return the user's files that the flags make k3s read."""
    paths = (path for argument in arguments for path in files_in_option(*_option(argument)))
    return tuple(path for path in paths if not _MADE_BY_K3S.fullmatch(path))


def changes_of_own_flags(running: Sequence[str], launch: Launch, version: str) -> list[SettingChange]:
    """Return what the user's flags would change in a server that was started with the arguments `running`."""

    def values(words: Iterable[str]) -> dict[str, str]:
        return _values(each for each in _parsed([*map(shlex.quote, words)]) if each.name)

    own = values(launch.users_flags)
    changes = _flag_changes(values((*launch.configured, *running)), values(launch.effective), version)
    return [each for each in changes if each.name in own]


def in_running_order(arguments: Sequence[str], inherited: Sequence[str], running: Sequence[str]) -> tuple[str, ...]:
    """Give inherited arguments the place and spelling that they have in the running k3s, to avoid a restart."""
    result = list(arguments)
    waiting = [text for text in inherited if text in result]
    kept = {}
    for index, text in enumerate(running):
        parts = [str(part) for argument in parse_arguments([shlex.quote(text)]) for part in _parts(argument)]
        if parts and set(parts) <= set(waiting):
            kept[index] = text
            waiting = [each for each in waiting if each not in parts]
            result = [each for each in result if each not in parts]
    for index, text in kept.items():
        result.insert(index, text)
    return tuple(result)


def _parsed(items: Any) -> tuple[Argument, ...]:
    try:
        return parse_arguments(map(str, items if isinstance(items, list | tuple) else [items or ""]))
    except ValueError:
        raise EngineError(
            "an argument of k3s has a quote that is not closed. Fix k3s.args or k3s-agent.args."
        ) from None


def _flags_among(values: Mapping[str, Any], *, is_master: bool) -> list[Argument]:
    """Return the flags that a part of a cloud-config gives to a master or a worker."""
    if not is_master:
        return list(_parsed(values.get("k3s-agent.args")))
    variables = {
        path.removeprefix("k3s.env."): str(value) for path, value in values.items() if path.startswith("k3s.env.")
    }
    registry = values.get("k3s.embedded_registry") is True
    implied = _implied(variables, str(values.get(EXTERNAL_DB) or ""), registry=registry)
    return [*implied, *_parsed(values.get("k3s.args"))]


def _values(arguments: Iterable[Argument]) -> dict[str, str]:
    """Return the value of each flag by its name. Each label and taint has a name of its own."""
    found = _by_name(arguments, also=("node-label", "node-taint")).items()
    return {name: "true" if given[0].name in _ITEMS else _text(given) for name, given in found}


def _flag_changes(before: Mapping[str, str], after: Mapping[str, str], version: str) -> Iterable[SettingChange]:
    def without_defaults(values: Mapping[str, str]) -> dict[str, str]:
        return {name: text for name, text in values.items() if text != _default(name)}

    return flag_changes(without_defaults(before), without_defaults(after), version)


def _implied(variables: Mapping[str, str], external_db: str, *, registry: bool) -> list[Argument]:
    """Return the flags that environment variables, and the settings `external_db` and `embedded_registry` stand for."""
    named = (Argument(flag_for_variable(name), value) for name, value in variables.items())
    flags = [each for each in named if each.name not in ("", "node-name")]  # Kairos' own --node-name wins
    if external_db:
        flags.append(Argument(_EXTERNAL_DB, external_db))
    return [*flags, Argument("embedded-registry")] if registry else flags


def _parts(argument: Argument) -> list[Argument]:
    if argument.name not in _ITEMS:
        return [argument]
    return [Argument(argument.name, item.strip()) for item in (argument.value or "").split(",") if item.strip()]


def _option(argument: Argument) -> tuple[str, str]:
    """Return the name and value of a flag, or of the option that it passes to a component."""
    if argument.name.endswith("-arg"):
        key, equals, value = (argument.value or "").lstrip("-").partition("=")
        return key, value if equals else "true"
    if argument.name in SWITCHES:
        return argument.name, "false" if (argument.value or "").lower() in ("0", "f", "false") else "true"
    if argument.value is None and not flag_of(argument.name).is_known:  # a switch of a later k3s
        return argument.name, "true"
    return argument.name, argument.value or ""


def _by_name(arguments: Iterable[Argument], also: Sequence[str] = ()) -> dict[str, list[Argument]]:
    """Group flags by setting. Of a flag that takes one value, the last one counts. `also` are treated like `_ITEMS`."""
    found: dict[str, list[Argument]] = {}
    for argument in (part for each in arguments for part in _parts(each)):
        name = _DATABASE if argument.name == _EXTERNAL_DB else f"--{argument.name}"
        is_repeatable = flag_of(name).kind in (Kind.LIST, Kind.ADDRESSES)
        if argument.name in (*_ITEMS, *also):
            name = str(argument)
        elif argument.name.startswith(FLANNEL_VARIABLES):
            name = argument.name
        elif argument.name.endswith("-arg"):
            name = f"{name}={_option(argument)[0]}"
        earlier = found.get(name, []) if is_repeatable else []
        found[name] = list(dict.fromkeys([*earlier, argument]))
    return found


def _shown(arguments: Sequence[Argument]) -> str:
    if arguments[0].name in _ITEMS:
        return "true"
    return ",".join(shown_value(*_option(argument)) for argument in arguments)


def _is_default(name: str, arguments: Sequence[Argument]) -> bool:
    if arguments[0].name in _ITEMS:
        return False
    return _text(arguments) == _default(name)


def _text(arguments: Sequence[Argument]) -> str:
    return ",".join(_option(argument)[1] for argument in arguments)


def _default(name: str) -> str:
    return flag_of(name).default or ("false" if name.removeprefix("--") in SWITCHES else "")
