"""A client that requests a page over HTTPS again and again, and verifies the certificate each time."""

import json
import sys
from contextlib import asynccontextmanager

from kairos_testing.kubernetes.kubectl import eventually
from kairos_testing.lab import LabError

_LOG = "/run/visits"
_VISIT = f"""
import hashlib, http.client, json, socket, ssl, sys, time
host, address, roots = sys.argv[1:]
context = ssl.create_default_context(cafile=roots)
while True:
    visit = {{"time": time.strftime("%X")}}
    try:
        with context.wrap_socket(socket.create_connection((address, 443), 30), server_hostname=host) as stream:
            visit["certificate"] = hashlib.sha256(stream.getpeercert(binary_form=True)).hexdigest()
            connection = http.client.HTTPConnection(host)
            connection.sock = stream
            connection.request("GET", "/")
            visit["page"] = connection.getresponse().read().decode()
    except (OSError, http.client.HTTPException) as error:
        visit["error"] = repr(error)
    with open("{_LOG}", "a") as log:
        log.write(json.dumps(visit) + "\\n")
    time.sleep(0.05)
"""


class Visitor:
    """Each visit is a new connection. It has the certificate's SHA-256 hash and the page, or an error."""

    def __init__(self, machine, page):
        self._log = machine.path(_LOG)
        self._page = page

    def visits(self):
        return [json.loads(line) for line in self._log.read_text().split("\n")[:-1]]

    def check(self):
        failed = [each for each in self.visits() if each.get("page") != self._page]
        assert not failed, f"{len(failed)} visits have failed, from {failed[0]} to {failed[-1]}"

    async def until_served_with(self, certificate):
        """Wait until 20 further visits in a row have got a certificate, given its hash. No visit may have failed."""
        before = len(self.visits())

        async def look():
            self.check()
            seen = [each["certificate"] for each in self.visits()[before:][-20:]]
            if seen != [certificate] * 20:
                raise LabError(f"the last {len(seen)} visits got the certificates {set(seen)}, and not {certificate}")

        await eventually(look, 120)


@asynccontextmanager
async def visiting(machine, host, page, roots, address=None):
    """Visit a host, at an address if one is given, and fail if any visit does. `roots` is a file on the machine."""
    machine.path(_LOG).write_text("")
    process = await machine.start(sys.executable, "-S", "-c", _VISIT, host, address or host, roots, log="visitor")
    visitor = Visitor(machine, page)
    try:
        yield visitor
        assert process.is_running, process.last_lines()
    finally:
        await process.kill()
    visitor.check()
    print(f"all {len(visitor.visits())} visits of {host} have succeeded")
