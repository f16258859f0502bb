"""No command installs or downloads a k3s before 1.31, and `kairos deploy` leaves a cluster with one alone."""

from pathlib import Path
from types import SimpleNamespace

import pytest
from click.testing import CliRunner
from kairos_deploy.facts import Facts
from kairos_deploy.k3s_supply import choose_version
from kairos_deploy.machine import AgentStatus, Machine
from kairos_deploy.new_config import Choices
from kairos_deploy.processes import DeployError
from kairos_deploy.ssh import Connection
from kairos_deploy.supported_versions import refuse_old_kairos, refuse_old_members

from kairos_app.cli import kairos
from kairos_core import ControlError

UNSUPPORTED = "v1.30.14+k3s2"
OLDEST = "v1.31.0+k3s1"
REFUSAL = "Kairos supports k3s from 1.31 on"


def node(version):
    machine = Machine(Connection("one", Path("one")), 3)
    machine.facts = Facts([("has", "service"), ("kubernetes", "/etc/init.d/k3s"), ("k3s", version)])
    machine.status = AgentStatus(peer="1")
    return machine


class Bridge:
    """The answers of a bridge that knows the machine `one`, and an offline one."""

    def __init__(self, offline):
        self._documents = {
            "rollouts": {"machines": [{"peer": "1"}, {"peer": "2"}]},
            "inventory": {"1": {"name": "one", "kubernetes": UNSUPPORTED}, "2": {"name": "two", "kubernetes": offline}},
        }

    async def get(self, name):
        return self._documents[name]


@pytest.mark.parametrize(("named", "offline", "old"), [(UNSUPPORTED, OLDEST, "one"), (OLDEST, UNSUPPORTED, "two")])
async def test_an_update_stops_until_every_member_has_a_supported_k3s(named, offline, old):
    with pytest.raises(DeployError, match=rf"nothing was changed.*\({old}: {REFUSAL}"):
        await refuse_old_members([node(named)], Bridge(offline))
    await refuse_old_members([node(OLDEST)], Bridge(OLDEST))


@pytest.mark.parametrize("source", ["bridge", "agent", "archive"])
async def test_an_update_stops_until_every_member_has_the_minimum_version_of_kairos(source):
    async def check(version):
        def from_(name):
            return version if name == source else "0.8.0"

        async def status():
            return {"machines": [{"name": "two", "kind": "node", "alive": False, "version": from_("bridge")}]}

        machine = node(OLDEST)
        machine.facts = Facts([("has", "service"), ("build", f"{from_('archive')}-abc")])
        if source != "archive":  # otherwise its agent does not answer
            machine.status = AgentStatus(peer="1", versions=(("one", "0.8.0"), ("two", from_("agent"))))
        await refuse_old_kairos([machine], SimpleNamespace(status=status))

    with pytest.raises(ControlError, match=r"nothing was changed.*\((one|two) has 0\.7\.0\)"):
        await check("0.7.0")
    await check("0.8.0")


async def test_a_k3s_that_is_already_on_a_new_machine_is_not_pinned():
    machine = node(UNSUPPORTED)
    machine.facts = Facts([("program.k3s", "/usr/bin/k3s"), ("k3s", UNSUPPORTED)])
    with pytest.raises(DeployError, match=f"{REFUSAL}.*/usr/bin/k3s on one.*Remove that file"):
        await choose_version([machine], Choices(k3s_channel_url="file:///nonexistent"), None)


@pytest.mark.parametrize(
    "line", ["k3s download {version} {place} --url {url}", "fetch {place} --k3s-version {version} --k3s-url {url}"]
)
def test_it_is_not_downloaded(line, tmp_path, monkeypatch):
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.delenv("XDG_CONFIG_HOME", raising=False)
    words = line.format(version=UNSUPPORTED, place=tmp_path / "files", url=tmp_path.as_uri()).split()
    result = CliRunner().invoke(kairos, words)
    assert (result.exit_code, REFUSAL in " ".join(result.output.split())) == (1, True), result.output
    assert not list(tmp_path.glob("files/*"))
