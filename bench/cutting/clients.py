"""Two laptops that request the application every second, each time with a new curl. These functions raise LabError."""

from __future__ import annotations

import shlex
from dataclasses import dataclass
from urllib.parse import urlsplit

from cutting.gaps import Request
from kairos_testing.agents import CONFIG, Agent
from kairos_testing.kubernetes.kubectl import eventually
from kairos_testing.lab import LabError, Machine, Process
from kairos_testing.laptop import Laptop

URL = "https://shop.kairos/cgi-bin/page"
PAGE = "Welcome"

PATIENCE = 2
"""Seconds after which a request has failed."""

TIMEOUT = 400.0
"""Seconds for a client's first answer."""

# The requests overlap, so that one that hangs delays no other.
_LOOP = """
request() {{
    page=$(curl --silent --show-error --fail --max-time {patience} --cacert {root} {options} {url} 2>&1)
    echo "$(date +%s.%N)" $page
}}
while :; do request & sleep 1; done
"""


@dataclass(frozen=True, slots=True)
class Client:
    """A loop that logs the time and the result of each request."""

    name: str
    loop: Process

    def requests(self) -> list[Request]:
        """Return the requests that have ended."""
        found = []
        for line in self.loop.log.read_text().split("\n")[:-1]:
            moment, _, page = line.partition(" ")
            error = "" if page == PAGE else page or "an empty page"
            found.append(Request(float(moment), error))
        return found

    async def until_answered(self, count: int, since: float, timeout: float) -> None:
        """Wait until the latest `count` requests, all after a Unix time, were answered."""

        async def check() -> None:
            latest = [each for each in self.requests()[-count:] if each.time > since]
            errors = [each.error for each in latest if each.error]
            if errors or len(latest) < count:
                raise LabError(f"the laptop {self.name} gets no steady answers: {errors[-1:]}")

        await eventually(check, timeout)


async def start_in_vpn(machine: Machine, config: str, root: str) -> Client:
    """Run a bridge as root. It joins the VPN, and curl resolves the name."""
    Agent(machine).configure(config)
    await machine.start("kairos", "bridge", "--config", CONFIG)
    return await _start("in the VPN", machine, root, "")


async def start_with_proxy(laptop: Laptop, root: str) -> Client:
    """Run `kairos open` without root. Its proxy resolves the name."""
    opening = await laptop.start("kairos open shop --no-open --timeout 5m")

    async def find_port() -> int:
        for line in opening.log.read_text().splitlines():
            if line.startswith("http://") and (port := urlsplit(line).port):
                return port
        raise LabError(f"kairos open has printed no link: {opening.last_lines(3)}")

    port = await eventually(find_port, TIMEOUT)
    return await _start("with kairos open", laptop.machine, root, f"--proxy http://127.0.0.1:{port}")


async def _start(name: str, machine: Machine, root: str, options: str) -> Client:
    path = "/run/tmp/root.crt"
    machine.path(path).write_text(root)
    script = _LOOP.format(patience=PATIENCE, root=path, options=options, url=shlex.quote(URL))
    client = Client(name, await machine.start("bash", "-c", script, log="requests"))
    await client.until_answered(3, 0.0, TIMEOUT)
    return client
