"""Puts Kairos, k3s and the configuration files into a machine's staging directory. The steps overlap."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass

from kairos_app.install.bundled_plugins import agreed_plugins
from kairos_deploy.k3s_copies import K3sCopies
from kairos_deploy.k3s_supply import K3sSupply
from kairos_deploy.kairos_supply import KairosSupply
from kairos_deploy.machine import Machine
from kairos_deploy.preflight import is_installed
from kairos_sdk.engine.release_directory import BROUGHT_RELEASE

_K3S = f"# Written by kairos deploy, which copied k3s here.\nk3s:\n  install:\n    source: {BROUGHT_RELEASE}\n"


@dataclass(frozen=True, slots=True, kw_only=True)
class Staging:
    """The sources of one deployment. `inventories` are those of the masters of an existing cluster."""

    kairos: KairosSupply
    k3s: K3sSupply
    copies: K3sCopies
    inventories: Sequence[object]

    async def stage(self, machine: Machine, files: Mapping[str, str], *, gets_kairos: bool) -> None:
        """Return when Kairos and the files are tested. k3s may still be on its way. Raises KairosError."""
        if gets_kairos:
            await self.kairos.upload(machine)
        else:
            await machine.begin_staging()
        # The line is free while the machine tests Kairos.
        has_k3s = self.k3s.always_brings and await self.k3s.stage(machine, self.copies)
        if gets_kairos:
            await self.kairos.unpack(machine, agreed_plugins(self.inventories, "omitted_plugins"))
        machine.has_python.set()
        if (wanted := agreed_plugins(self.inventories, "plugins")) and not is_installed(machine):
            await machine.warn_of_missing_plugins(wanted)
        if not self.k3s.always_brings:
            has_k3s = await self.k3s.stage(machine, self.copies)
        await machine.stage_config({**files, "kairos_k3s.yaml": _K3S} if has_k3s else files)
