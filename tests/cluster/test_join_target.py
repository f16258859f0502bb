"""Which address a node joins through if the masters have an elastic IP."""

from dataclasses import replace

import pytest

from kairos_core import EngineState, EngineStatus, Join, PeerId, Role, SecretStr
from kairos_core.cluster.durable_state import DurableState
from kairos_core.cluster.joining.join_target import find_join, remembered
from kairos_core.cluster.joining.join_token_versions import JoinToken
from kairos_core.cluster.local_state import LocalState
from kairos_core.cluster.view import View
from tests.cluster.test_api_servers import DECISION, ELASTIC, WORKER, C, view

TOKEN = SecretStr("the-token")
LOCAL = LocalState(DurableState("disk"), join_token=JoinToken(TOKEN))
AT_ELASTIC_IP = f"https://{ELASTIC}:6443"
AT_FIRST_MASTER = "https://10.1.0.3:6443"


def join_of(state: View, local: LocalState = LOCAL, role: Role = Role.WORKER, *, uses_vpn: bool = True) -> Join | None:
    return find_join(state, DECISION, local, role, uses_vpn=uses_vpn)[0]


def test_only_a_worker_in_the_vpn_gets_a_masters_own_address_too() -> None:
    state = view(elastic=ELASTIC)
    assert join_of(state) == Join(AT_ELASTIC_IP, TOKEN, vpn_server=AT_FIRST_MASTER)
    assert join_of(state, uses_vpn=False) == join_of(state, role=Role.HA) == Join(AT_ELASTIC_IP, TOKEN)
    assert join_of(view()) == Join(AT_FIRST_MASTER, TOKEN)


@pytest.mark.parametrize("elastic_at_first", [ELASTIC, ""])
@pytest.mark.parametrize("dead", [(), (C,)], ids=["alive", "lost"])
def test_a_ready_worker_keeps_its_master(elastic_at_first: str, dead: tuple[PeerId, ...]) -> None:
    local = remembered(LOCAL, AT_FIRST_MASTER, view(elastic=elastic_at_first), DECISION)
    local = replace(local, engine=EngineStatus(EngineState.READY))
    join = join_of(view(WORKER, *dead, elastic=ELASTIC), local)
    assert join == Join(AT_ELASTIC_IP, TOKEN, vpn_server=AT_FIRST_MASTER)


def test_a_worker_that_has_not_joined_turns_to_a_live_master() -> None:
    local = remembered(LOCAL, AT_FIRST_MASTER, view(elastic=ELASTIC), DECISION)
    join = join_of(view(WORKER, C, elastic=ELASTIC), local)
    assert join == Join(AT_ELASTIC_IP, TOKEN, vpn_server="https://10.1.0.1:6443")
