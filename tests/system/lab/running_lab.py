"""Creates a lab with running processes, prints what it created, and waits to be killed (except with --once)."""

import asyncio
import json
import signal
import sys

from kairos_core.errors import KairosError
from kairos_testing.lab import Lab


async def main() -> None:
    async with Lab(2) as lab:
        one = lab.machines[0]
        await one.run("ip", "tuntap", "add", "dev", "kairos0", "mode", "tun")
        link = (await one.run("ip", "-brief", "link", "show", "kairos0")).stdout
        await one.run("ping", "-n", "-c1", "-W1", lab.machines[1].ipv4)
        # Cleanup must also catch a process that ignores signals, and one in its own session.
        programs = [
            await one.start("sh", "-c", "trap '' TERM INT HUP; sleep 300; sleep 300"),
            await one.start("setsid", "--fork", "--wait", "sleep", "301"),
        ]
        pids = [await program.pid() for program in programs] + [machine.pid for machine in lab.machines]
        print(json.dumps({"directory": str(lab.directory), "pids": pids, "tunnel": link.split()[0]}), flush=True)
        if "--once" not in sys.argv:
            await asyncio.sleep(300)


# A test run in the background has SIGINT ignored, and child processes inherit that.
signal.signal(signal.SIGINT, signal.default_int_handler)
try:
    asyncio.run(main())
except KairosError as error:
    sys.exit(str(error))
