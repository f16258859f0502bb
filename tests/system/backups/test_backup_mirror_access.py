"""The access key of the outside copy goes from a terminal to the masters, and appears nowhere else."""

import asyncio
import tarfile

import pytest

from kairos_testing.agents import CONFIG
from kairos_testing.fleets import LabFleet
from kairos_testing.k3s.authority import issue, new_authority
from kairos_testing.lab import Lab
from kairos_testing.small_s3 import BUCKET, PORT, SmallS3

pytestmark = [pytest.mark.system, pytest.mark.thorough, pytest.mark.timeout(900)]

ACCESS_KEY = "KEYOFTHEBUCKET"
SECRET_KEY = "secret/of+the-bucket"
WORKER = "kairos_sdk.offsite.worker"

TLS_PROXY = f"""
import asyncio, ssl

async def relay(reader, writer):
    while data := await reader.read(65536):
        writer.write(data)
    writer.close()

async def serve(reader, writer):
    from_server, to_server = await asyncio.open_connection("127.0.0.1", {PORT})
    await asyncio.gather(relay(reader, to_server), relay(from_server, writer), return_exceptions=True)

async def main():
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain("/run/s3.crt", "/run/s3.key")
    await (await asyncio.start_server(serve, "0.0.0.0", 443, ssl=context)).serve_forever()

asyncio.run(main())
"""

TYPIST = f"""
import os, pty, sys, time
answers = [(b"Access key ID: ", {ACCESS_KEY!r}), (b"Secret key: ", {SECRET_KEY!r}), (b"Start this rollout?", "y")]
child, terminal = pty.fork()
if not child:
    os.execvp(sys.argv[1], sys.argv[1:])
screen = b""
try:
    while data := os.read(terminal, 4096):
        screen += data
        while answers and answers[0][0] in screen:
            time.sleep(1)  # the command turns off the echo after it has printed the question
            os.write(terminal, answers.pop(0)[1].encode() + b"\\n")
except OSError:
    pass
print(screen.decode())
sys.exit(os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]))
"""
"""Runs a command in a terminal, answers its questions, and prints the screen."""

PROCESSES = "cat /proc/[0-9]*/cmdline /proc/[0-9]*/environ 2>/dev/null | tr '\\0' '\\n'"


async def test_a_typed_access_key_and_a_private_ca_work_and_the_key_is_shown_nowhere(lab: Lab) -> None:
    fleet = await LabFleet.create(lab)
    provider = await lab.add("provider")
    authority = new_authority("server")
    issue(authority, "s3", "home", [str(provider.ipv4)]).save(provider.path("/run"), "s3")
    await provider.start("python", "-c", TLS_PROXY, log="tls")
    server = await SmallS3.start(provider)
    server.add_key(ACCESS_KEY, SECRET_KEY)
    master = await fleet.add("master")
    await master.start()
    await fleet.wait_until_ready()
    laptop = fleet.laptop.machine
    laptop.path("/run/ca.crt").write_text(authority.certificate)
    command = ("kairos", "backup", "mirror", f"s3://{BUCKET}/home", "--endpoint", f"https://{provider.ipv4}")

    async def type_key(*options):
        typing = ("python", "-c", TYPIST, *command, "--config", CONFIG, *options)
        return await laptop.run(*typing, env=fleet.environment, check=False, timeout=600)

    refusal = await type_key()
    assert (refusal.code, "private CA" in refusal.stdout) == (1, True), refusal.stdout
    screen = (await type_key("--ca", "/run/ca.crt")).stdout
    assert "has the cluster's file and the backup" in screen
    assert SECRET_KEY not in screen

    shown = await fleet.kairos("backup", "mirror", "--keep-all", "--config", CONFIG, "--yes")
    await provider.link.block([master.machine.link.host])  # so the process that accesses the bucket stays
    await fleet.kairos("backup", "create")
    processes = ""
    async with asyncio.timeout(120):
        while WORKER not in processes:
            processes = (await master.machine.run("sh", "-c", PROCESSES, check=False)).stdout
    await provider.link.block([])
    shown += processes
    for words in ("apply", "cluster definition --json", "rollout status --json", "backup list --outside --json"):
        shown += await fleet.kairos(*words.split())
    shown += await fleet.kairos("logs", "master")
    shown += (await master.machine.run("kairos", "config", "--json")).stdout
    await master.machine.run("kairos", "doctor", "--bundle", "/run/bundle.tar.gz", check=False, timeout=180)
    with tarfile.open(master.machine.path("/run/bundle.tar.gz")) as bundle:
        files = "".join(bundle.extractfile(each).read().decode() for each in bundle if each.isfile())
    assert f"s3://{BUCKET}/home" in files
    assert SECRET_KEY not in shown + files
    assert ACCESS_KEY not in shown + files
