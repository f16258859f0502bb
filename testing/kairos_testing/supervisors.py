"""For authors of engines: a fake init system that only records the calls it gets."""

from __future__ import annotations

from kairos_sdk.service.definition import File, Service
from kairos_sdk.service.supervisor import Supervisor


class FakeSupervisor(Supervisor):
    """A fake init system that records the calls it receives.

    The attribute `runs` says whether the service is running. `words` is the service's log.

    A service has one file, `/etc/units/NAME`, with its command.
    """

    def __init__(self) -> None:
        self.runs = True
        self.words = ""
        self._orders: list[str] = []

    def orders(self) -> list[str]:
        """Return the recorded calls as strings such as `restart NAME`, and clear the list."""
        orders = self._orders
        self._orders = []
        return orders

    def files(self, service: Service, program: str) -> tuple[File, ...]:
        return (File(f"/etc/units/{service.name}", " ".join((program, *service.arguments))),)

    async def start(self, service: str) -> None:
        self._orders.append(f"start {service}")

    async def restart(self, service: str) -> None:
        self._orders.append(f"restart {service}")

    async def stop(self, service: str) -> None:
        self._orders.append(f"stop {service}")

    async def is_running(self, service: str) -> bool:
        return self.runs

    async def log(self, service: str) -> str:
        return self.words

    def log_command(self, service: str, lines: int, *, follow: bool) -> tuple[str, ...]:
        return ("printf", "%s", self.words)
