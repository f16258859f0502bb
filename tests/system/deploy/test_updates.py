"""Commands that restart agents end with the result of the restart of Kubernetes that follows."""

import json
import shutil

import pytest

from kairos_testing.lifecycle.archives import write_archive
from kairos_testing.ssh_site import ARCH

pytestmark = [pytest.mark.system, pytest.mark.thorough, pytest.mark.timeout(1200)]

CONFIG = "/etc/kairos/kairos.yaml"


async def test_a_misspelt_flag_stops_an_update_at_the_first_machine(site):
    machines = {name: await site.add(name) for name in ("one", "two", "three", "worker")}
    machines["worker"].path("/etc/kairos/own.yaml").write_text("p2p: {role: worker}")
    site.publish_fake_k3s()
    for name, build in (("release", "0.8.0-a"), ("newer", "0.8.0-b")):
        shutil.move(write_archive(site.lab.directory / name, f"{build}-linux-{ARCH}").parent, site.file(name))
    await site.sh("kairos deploy --release release --masters 3 one two three worker")
    file = site.file(".config/kairos/kairos.yaml")
    original = file.read_text()
    update = "kairos deploy --update --release release"

    def changed():
        return [name for name, each in machines.items() if each.path(CONFIG).read_text() == file.read_text()]

    status = json.loads((await site.sh("kairos status --json")).stdout)
    last = next(each["name"] for each in status["machines"] if each["role"] == "master/ha")
    others = sorted(machines.keys() - {last})
    file.write_text(original.replace("args: []", "args: [--disabel=traefik]"))
    for hosts in (last, " ".join([*others, last])):  # the second run finds the file on that master already
        failed = await site.sh(f"{update} {hosts}", check=False)
        assert (failed.code, changed()) == (1, [last])
        assert f"the update has stopped at {last}" in failed.stderr
        assert "not defined: -disabel" in failed.stderr
        assert "ready (master)" not in failed.stdout

    # A new program is installed all the same.
    assert "warning: " in (await site.sh(f"kairos deploy --update --release newer {last}")).stdout

    # The other masters get no turn before the one that has failed, whatever their order.
    file.write_text(original.replace("args: []", "args: [--disable=traefik]") + "k3s-agent: {args: [--no-such-flag]}\n")
    failed = await site.sh(f"{update} {' '.join(others)} {last}", check=False)
    assert (failed.code, len(changed())) == (1, 4)
    assert "the update has stopped at worker" in failed.stderr
    assert failed.stdout.count("ready (master)") == 3
    assert "--disable=traefik" in machines["two"].path("/var/lib/kairos/working-arguments.json").read_text()

    machines[last].path("/etc/kairos/own.yaml").write_text("k3s: {args: [--node-lable=a=b]}")
    failed = await site.sh(f"kairos restart {last} --yes", check=False)
    assert (failed.code, "not defined: -node-lable" in failed.stderr) == (1, True)

    # As with 0.7.0, a new program alone does not wait for a restart, which gets no turn here.
    waiting = next(name for name in others if name != "worker")
    machines[waiting].path("/etc/kairos/own.yaml").write_text("k3s: {args: [--node-label=a=b]}")
    await site.sh(f"kairos deploy --update --release newer {waiting} --timeout 3m")
    assert (await machines[waiting].run("cat", "/opt/kairos/current/BUILD")).stdout.startswith("0.8.0-b")
    assert "node-label" not in machines[waiting].path("/var/lib/kairos/working-arguments.json").read_text()
