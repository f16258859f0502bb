"""A laptop on which no bridge runs until a command starts one."""

from __future__ import annotations

from kairos_testing.fleets import KEY_FILE
from kairos_testing.lifecycle.hosts import CLUSTER_FILE, Host
from kairos_testing.lifecycle.model import Violation

_BRIDGES = "/run/kairos-on-demand"


class OnDemandLaptop(Host):
    """An administrator's laptop. Its bridge starts on demand."""

    copy_of = ""  # the id of the observer's disk from which it has its files

    async def _serve(self) -> None:
        pass

    async def set_up_like(self, observer: Host) -> None:
        await self.boot_blank()
        for name in (KEY_FILE, CLUSTER_FILE):
            file = self.machine.path(name)
            file.parent.mkdir(parents=True, exist_ok=True)
            file.touch(0o600)
            file.write_bytes(observer.machine.path(name).read_bytes())
        self.copy_of = observer.disk
        await self.power_on()

    def require_no_crash(self) -> None:
        for log in self.machine.path(_BRIDGES).glob("*/bridge.log"):
            _, has_crashed, traceback = log.read_text(errors="replace").partition("Traceback (most recent call last)")
            if has_crashed:
                raise Violation(f"the bridge of {self.name} has logged a traceback{traceback}")
