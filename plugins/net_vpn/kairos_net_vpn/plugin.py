"""Registers the network plugin `vpn`. This is not in `__init__.py`, because the data plane imports that too."""

from __future__ import annotations

from collections.abc import Sequence
from importlib import import_module
from typing import Any

from kairos_core import Network, Register, VpnSettings, hookimpl
from kairos_core.interfaces.loss import LossHandler
from kairos_net_vpn.network import VpnNetwork


@hookimpl
def register_network(register: Register[Network]) -> None:
    register("vpn", VpnNetwork, settings=VpnSettings, section="p2p.vpn", feature="overlay")


@hookimpl
def register_actions(register: Register[Sequence[Any]]) -> None:
    register("vpn", lambda: import_module("kairos_net_vpn.dashboard_actions").ACTIONS)


@hookimpl
def register_loss_handler(register: Register[LossHandler]) -> None:
    register("vpn", lambda: import_module("kairos_net_vpn.loss_handler").GuestsLossHandler())
