"""Adds a server block for .kairos to the cluster's CoreDNS, so that pods can resolve these names.

The block goes into the Corefile, as marked lines, unless another tool manages that. If the Corefile imports the
ConfigMap `coredns-custom` (k3s since pull request 4397), and that has this plugin's key, the block goes there. Kairos
does not create that ConfigMap, because a chart could then not install it. The block never stays in both: CoreDNS does
not start with two blocks for one zone.
"""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from contextlib import nullcontext, suppress
from typing import TYPE_CHECKING, Any

from kairos_core import ClusterObjects, EngineError
from kairos_core.errors import WriteConflictError
from kairos_names.block import block_of, with_block
from kairos_names.server_block import Forwarding
from kairos_names.zone import DOMAIN
from kairos_sdk.kubernetes.mirrors import Scope, mirrored
from kairos_sdk.kubernetes.ownership import (
    FieldConflictError,
    Reverts,
    disown,
    is_engine,
    managers_of,
    tool_of_field,
    tool_of_object,
)

if TYPE_CHECKING:
    from kairos_sdk.kubernetes.client import Object

OWNER = "kairos-names"

MAX_CONFLICTS = 5
"""Writes that are repeated at once because another client was faster. All masters write the block at the same time."""

_NAMESPACE = "kube-system"
_MAIN = "coredns"
_CUSTOM = "coredns-custom"
_KEY = "kairos-names.server"
_COREFILE = ("data", "Corefile")
_IMPORT = re.compile(r"^[ \t]*import /etc/coredns/custom/\*\.server", re.MULTILINE)
_ZONE = re.compile(rf"^([^#\n]*[ \t,/])?{DOMAIN}\.?(:53)?([ \t,][^#\n]*)?\{{", re.MULTILINE | re.IGNORECASE)


class ManagedCorefileError(EngineError):
    """Another tool decides about CoreDNS' configuration. With `has_block`, an earlier block is still in it."""

    def __init__(self, reason: str, *, has_block: bool) -> None:
        effect = "can lose the" if has_block else "cannot resolve"
        super().__init__(f"pods {effect} .{DOMAIN} names: {reason}")
        self.has_block = has_block


class CoreDns:
    """Keeps a server block in CoreDNS' configuration, and sends no requests while watches see no change."""

    def __init__(self) -> None:
        self._checked: object = None
        self._reverts = Reverts()
        self._conflict: ManagedCorefileError | None = None
        self._had_block = False

    @property
    def has_lost_block(self) -> bool:
        """True if another tool has removed a block that this agent has seen, so names have stopped resolving."""
        return self._had_block and self._conflict is not None and not self._conflict.has_block

    async def update(
        self, kubeconfig: str, block: Sequence[str], config_map: str = _MAIN, forwarding: Forwarding | None = None
    ) -> None:
        """Call `configure`, unless its arguments and the ConfigMaps are as at its last result. Raises EngineError."""
        cluster = ClusterObjects(kubeconfig, OWNER)
        scopes = (Scope("ConfigMap", _NAMESPACE, fields=f"metadata.name={name}") for name in (config_map, _CUSTOM))
        versions = [mirrored(kubeconfig, scope, _version) for scope in scopes]
        state = (kubeconfig, block, forwarding, versions)
        if None in versions or state != self._checked:
            self._checked = None
            try:
                await configure(cluster, block, config_map, forwarding=forwarding, reverts=self._reverts)
                self._conflict = None
            except ManagedCorefileError as error:
                self._conflict = error
            self._had_block |= self._conflict is None or self._conflict.has_block
            self._checked = state
        if self._conflict is not None:
            raise self._conflict.with_traceback(None)


def _version(config_map: Mapping[str, Any]) -> object:
    return config_map["metadata"]["resourceVersion"], _files(config_map)  # a restore can repeat a version


async def configure(
    cluster: ClusterObjects,
    block: Sequence[str],
    config_map: str = _MAIN,
    *,
    forwarding: Forwarding | None = None,
    reverts: Reverts | None = None,
) -> None:
    """Write a server block into CoreDNS' configuration, or remove it if the block is empty. Raises EngineError.

    With `forwarding`, the present block stays if it still works.
    """
    reverts = reverts or Reverts()
    for _ in range(MAX_CONFLICTS):
        with suppress(WriteConflictError):
            return await _write_block(cluster, block, config_map, forwarding, reverts)
    return await _write_block(cluster, block, config_map, forwarding, reverts)


async def _write_block(
    cluster: ClusterObjects, block: Sequence[str], config_map: str, forwarding: Forwarding | None, reverts: Reverts
) -> None:
    main, custom = [await cluster.get("ConfigMap", _NAMESPACE, name) for name in (config_map, _CUSTOM)]
    corefile = _files(main).get("Corefile", "")
    files = _files(custom)
    if main is None or not corefile:
        if block:
            raise EngineError(f"the cluster has no ConfigMap {_NAMESPACE}/{config_map} with a Corefile")
        return
    foreign = (with_block(corefile, ()), *(text for key, text in files.items() if key != _KEY))
    if any(_ZONE.search(text) for text in foreign):  # the administrator already configured this zone
        block = ()
    is_imported = bool(_IMPORT.search(corefile)) and _KEY in files
    present = files[_KEY].splitlines() if is_imported else block_of(corefile)
    if block and forwarding and forwarding.keeps(present):
        block = present
    try:
        if custom is not None and _KEY in files and not (is_imported and block):
            await _remove_key(cluster, custom)
        await _set_corefile(cluster, main, () if is_imported else block, reverts)
        if custom is not None and is_imported and block:
            await _set_key(cluster, custom, "\n".join(block) + "\n", reverts)
    except FieldConflictError as error:
        has_block = bool(_ZONE.search(files[_KEY] if is_imported else corefile))
        raise ManagedCorefileError(str(error), has_block=has_block) from None


async def _set_corefile(cluster: ClusterObjects, main: Object, block: Sequence[str], reverts: Reverts) -> None:
    """Set or remove the marked lines. Raises FieldConflictError if the block is missing or may not last.

    Marked lines that are already in another tool's Corefile stay current until the tool removes them.
    """
    name = main["metadata"]["name"]
    corefile = _files(main)["Corefile"]
    wanted = with_block(corefile, block)
    managers = managers_of(main, *_COREFILE) - {OWNER}
    # An engine that names another ConfigMap may install it with a chart of its own.
    is_of_engine = name != _MAIN or (bool(managers) and all(map(is_engine, managers)))
    tool = "" if is_of_engine else tool_of_object(main)
    is_ours = corefile != with_block(corefile, ()) and not managers
    is_removal = not block and not tool_of_field(main, *_COREFILE)
    if wanted != corefile and (is_ours or is_removal or not tool):
        # k3s resets the Corefile at each start, and frequent restarts must not cost the names.
        is_expected = is_ours or any(each.startswith("deploy@") for each in managers)
        with nullcontext() if is_expected else reverts.counting(_MAIN, block):
            await cluster.amend(main, {"data": {"Corefile": wanted}})
        main = await cluster.get("ConfigMap", _NAMESPACE, name) or main
    await disown(cluster, main)
    if tool and block:
        raise FieldConflictError(f"{tool} manages the Corefile in the ConfigMap {_NAMESPACE}/{name}")


async def _set_key(cluster: ClusterObjects, custom: Object, text: str, reverts: Reverts) -> None:
    """Update this plugin's key in the ConfigMap `coredns-custom`. Other keys are not changed."""
    if _files(custom)[_KEY] == text:
        return
    if tool := tool_of_field(custom, "data", _KEY):
        raise FieldConflictError(f"{tool} manages the key {_KEY} of {_NAMESPACE}/{_CUSTOM}. Remove it there first")
    is_ours = managers_of(custom, "data", _KEY) == {OWNER}
    with nullcontext() if is_ours else reverts.counting(_CUSTOM, text):
        await cluster.amend(custom, {"data": {_KEY: text}})


async def _remove_key(cluster: ClusterObjects, custom: Object) -> None:
    """Remove this plugin's key. Delete the ConfigMap if Kairos has created it, and it has no other key."""
    if tool_of_field(custom, "data", _KEY):
        return
    if len(_files(custom)) > 1 or not await cluster.delete("ConfigMap", _NAMESPACE, _CUSTOM):
        await cluster.amend(custom, {"data": {_KEY: None}})


def _files(config_map: Mapping[str, Any] | None) -> Mapping[str, str]:
    return (config_map or {}).get("data") or {}
