"""The steps of "Keep a complete copy outside the cluster", and the loss of all machines and the laptop."""

import asyncio
import re
import shlex
import sys

from kairos_testing.kubernetes.kubectl import eventually
from kairos_testing.lab import LabError
from kairos_testing.seaweedfs import BUCKET, credentials
from kairos_testing.ssh_site import ROOT, TIMEOUT, erase, new_site
from tests.system.deploy.test_deploy import ON_A_TERMINAL

PAGE = (ROOT / "docs/how-to/outside-copy.md").read_text()
ACCESS_KEY = ("Access key ID", credentials()[0], "Secret key", credentials()[1])


def commands_below(heading, site, server):
    """Return the first commands below a heading of the page, with the user's own bucket and machines."""
    block = re.search(rf"(?ms)^#+ {heading}$.*?```sh\n(.*?)```", PAGE)[1]
    block = block.replace("s3://bucket/", f"s3://{BUCKET}/").replace("https://s3.example.com", server.endpoint)
    return block.replace("USER@HOST...", " ".join(f"pi@{each.name}" for each in site.machines)).splitlines()


async def type_in(site, command, *dialog):
    """Run a command on a terminal, and return the screen. `dialog` has each prompt, followed by its answer."""
    words = [sys.executable, "-c", ON_A_TERMINAL, *dialog, "--", *shlex.split(command)]
    done = await site.sh(shlex.join(words), check=False)
    print(f"$ {command}\n{done.stdout}")
    assert done.code == 0
    return done.stdout


async def until_said(site, command, text):
    async def look():
        said = (await site.sh(f"{command} 2>&1", check=False)).stdout
        if text not in said:
            raise LabError(f"{command} does not say {text!r}: {said}")

    await eventually(look, TIMEOUT)


async def lose_everything(site, names, provide_downloads):
    """Return a new laptop with blank machines. Those with the name of a lost one also have its address."""
    lost = {each.name: each for each in site.machines}
    await asyncio.gather(*(each.power_off() for each in (site.laptop, *site.machines)))
    await erase(site.laptop)
    new = await new_site(site.lab, site.laptop, site.archive)
    for name in names:
        if name in lost:
            await erase(lost[name])
            await new.adopt(lost[name])
        else:
            await new.add(name)
    await provide_downloads(new)
    del new.env["KAIROS_ENGINE"]  # the cluster's file has it
    return new


def recovery_phrase(deployed):
    """Return the phrase in the output of `kairos deploy`."""
    return re.search(r"keep it secret:\n +(.*)", deployed.stderr)[1]


async def keep_a_copy(site, server):
    to_a_bucket, _to_a_nas = commands_below("Keep a complete copy outside the cluster", site, server)
    await type_in(site, to_a_bucket, *ACCESS_KEY, "[y/N]", "y")
    await until_said(site, "kairos status --verbose", "outside copy updated")
