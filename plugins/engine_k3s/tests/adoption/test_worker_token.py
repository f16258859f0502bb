"""An adopted cluster gets a token that admits only workers, and a hand-back leaves all machines with matching ones."""

import json

import pytest
import yaml
from kairos_engine_k3s.adoption import computed_flags, worker_token

from kairos_core import Role

SERVER = "/var/lib/rancher/k3s/server"
CHANGE = json.dumps({section: {"args": ["--node-label=a=b"]} for section in ("k3s", "k3s-agent")})


async def adopt_server(owned, more=""):
    owned.install("server")
    await owned.adopt(Role.MASTER)
    owned.write(f"{SERVER}/cred/passwd", "as k3s has written it with the agent token")
    owned.confirm()
    await owned.apply(Role.MASTER, more)


@pytest.fixture
async def worker(owned, monkeypatch):
    monkeypatch.setattr(computed_flags, "is_server_of", lambda _authority, _url: True)
    owned.install("agent", variables=f"K3S_URL={owned.MASTER}\nK3S_TOKEN={owned.TOKEN}\n")
    owned.join_token = owned.TOKEN.replace(f"server:{owned.PASSWORD}", f"node:{owned.AGENT_PASSWORD}")
    await owned.adopt(Role.WORKER)
    owned.confirm()
    return owned


def count_restarts(owned):
    restarts = []

    async def restart(service):
        restarts.append(service)

    owned.units.restart = restart
    return restarts


async def test_the_adoption_gives_a_server_an_agent_token(owned):
    owned.install("server")
    flags = (await owned.adopt(Role.MASTER)).flags
    assert (flags["token"], flags["agent-token"]) == (owned.PASSWORD, owned.AGENT_PASSWORD)


async def test_the_empty_agent_token_in_the_settings_of_an_earlier_adoption_does_not_count(owned):
    await adopt_server(owned)
    settings = yaml.safe_load(owned.settings)
    settings["k3s"]["env"] = {"K3S_AGENT_TOKEN": ""}
    owned.settings = yaml.safe_dump(settings)
    assert (await owned.apply(Role.MASTER)).flags["agent-token"] == owned.AGENT_PASSWORD


async def test_a_server_that_runs_without_an_agent_token_restarts_once_when_it_gets_one(owned):
    owned.install("server", datastore="etcd/member/snap/db")
    owned.disk.path(f"{SERVER}/agent-token").symlink_to("token")
    await owned.adopt(Role.HA)
    restarts = count_restarts(owned)
    await owned.apply(Role.HA)
    assert restarts == []

    owned.shared_worker_token = owned.AGENT_PASSWORD
    for _ in range(2):
        assert (await owned.apply(Role.HA)).flags["agent-token"] == owned.AGENT_PASSWORD
    assert restarts == ["k3s"]


async def test_a_first_master_from_a_backup_without_an_agent_token_makes_one_that_outlasts_a_rotation(owned):
    owned.AGENT_PASSWORD = ""
    owned.install("server")
    made = (await owned.adopt(Role.MASTER)).flags["agent-token"]
    assert owned.PASSWORD not in made
    owned.write(f"{SERVER}/agent-token", owned.TOKEN.replace(f"server:{owned.PASSWORD}", f"node:{made}\n"))
    owned.write(f"{SERVER}/token", owned.TOKEN.replace(owned.PASSWORD, "rotated\n"))
    assert (await owned.apply(Role.MASTER)).flags["agent-token"] == made


@pytest.mark.parametrize("more", ["", CHANGE])
async def test_a_server_that_drops_the_token_restarts_and_lets_k3s_replace_its_passwords(owned, more):
    await adopt_server(owned, more)
    restarts = count_restarts(owned)
    assert "agent-token" not in (await owned.hand_back()).flags
    assert restarts == ["k3s"]
    assert ("its own files again" in owned.result) is (not more)
    # Not only at this start: after `k3s secrets-encrypt`, the datastore has the agent token for good.
    assert owned.unit().value("ExecStartPre").endswith('/server/cred/passwd"')


async def test_a_server_keeps_the_token_if_a_worker_has_no_other(owned):
    await adopt_server(owned)
    restarts = count_restarts(owned)
    await owned.hand_back(others_have_own_token=False)
    assert restarts == []
    assert owned.repeat_first_command().flags == {"agent-token": owned.AGENT_PASSWORD}


@pytest.mark.parametrize("more", ["", CHANGE])
@pytest.mark.parametrize("drops", [True, False])
async def test_a_worker_ends_with_the_token_that_the_servers_accept(worker, drops, more):
    await worker.apply(Role.WORKER, more)
    after = await worker.hand_back(others_have_own_token=drops)
    assert after.flags["token"] == (worker.TOKEN if drops else worker.join_token)
    assert worker.repeat_first_command().flags["token"] == after.flags["token"]


async def test_a_worker_that_has_become_a_server_has_no_token_of_its_own(worker):
    assert worker_token.own_token(worker.disk) == worker.TOKEN
    await worker.apply(Role.HA)
    assert worker_token.own_token_digest(worker.disk) == ""
