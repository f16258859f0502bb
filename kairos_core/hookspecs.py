"""All plugin hooks of Kairos. Each is a plain function, called once when the plugin is loaded.

A plugin is a module (or object) in the entry point group `kairos.plugins`. It implements one or more of these
functions, and calls `register` for each of its providers:

    from kairos_core import hookimpl

    @hookimpl
    def register_discovery(register):
        register("file", FileDiscovery, settings=FileSettings, section="p2p.file_discovery")

`register(name, factory, settings=Model, section="p2p.x")` registers a provider under a name. The factory is called with
that section of the configuration, validated by the model. The model is a subclass of `kairos_core.Settings`, or of
pydantic's BaseModel, which costs the agent more memory. Without a model or a section, the factory is called without
arguments. A provider that reads several sections passes `settings={"k3s": Server, "k3s-agent": Agent}` and no section;
its factory gets one validated model for each, in that order. Nothing is opened or started before the node calls the
provider. The configuration selects the providers, never the order of the calls.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import TYPE_CHECKING, Any, Literal, Protocol, TypedDict, TypeVar, Unpack

import pluggy

if TYPE_CHECKING:
    import click
    from pydantic import BaseModel

    from kairos_core.interfaces import Discovery, Engine, LedgerStore, Network, Transport
    from kairos_core.interfaces.action import DashboardAction
    from kairos_core.interfaces.extension import Extension
    from kairos_core.interfaces.job import Job
    from kairos_core.interfaces.loss import LossHandler
    from kairos_core.interfaces.peer_service import PeerService
    from kairos_core.settings import Settings

    type Model = type[Settings] | type[BaseModel]

PROJECT = "kairos"
hookspec = pluggy.HookspecMarker(PROJECT)
hookimpl = pluggy.HookimplMarker(PROJECT)

type Feature = Literal["overlay", "elastic-ip", "global-discovery", "relaying", "port-mapping", "dns"]
"""The purpose of a plugin's provider. It decides when a node uses the provider, and which setting turns it off.

    overlay           network    attached first, if `p2p.vpn.create`; Kubernetes uses it if `p2p.vpn.use`
    elastic-ip        network    attached second, if `kubevip.eip` is enabled; never by a bridge
    global-discovery  discovery  left out if `p2p.disable_dht`
    relaying          discovery  always runs, but counts as a way to find peers only with `p2p.relays`
    port-mapping      discovery  finds no peers; left out without a global discovery, `p2p.relays` or `p2p.peers`
    dns               job        serves the names that `p2p.dns` asks for

A node attaches one network of each feature. A list in `p2p.plugins` overrides which providers run, and in which order.
"""

Provider_contra = TypeVar("Provider_contra", contravariant=True)


class Traits(TypedDict, total=False):
    """The optional keyword arguments that a plugin can pass to the `register` function.

    `feature` puts the provider under a switch of the configuration (see `Feature`). `services` names the system
    services that the provider may run; their logs go into the support bundle. A job with `needs_root=False` also runs
    in `kairos bridge` without root. A job with `essential=True` runs in every agent, whatever `p2p.plugins.jobs` and
    `p2p.plugins.disabled` say.
    """

    feature: Feature | None
    services: Sequence[str]
    needs_root: bool
    essential: bool


class Register(Protocol[Provider_contra]):
    """The type of the `register` function, with which a plugin registers a provider under a name."""

    def __call__(
        self,
        name: str,
        factory: Callable[..., Provider_contra],
        *,
        settings: Model | Mapping[str, Model] | None = None,
        section: str | None = None,
        **traits: Unpack[Traits],
    ) -> None: ...


@hookspec
def register_discovery(register: Register[Discovery]) -> None:
    """Register ways to find peers. A node runs any number of them; `p2p.plugins.discovery` selects which."""


@hookspec
def register_transport(register: Register[Transport]) -> None:
    """Register transports, which send bytes between peers. A node uses one: `p2p.plugins.transport`."""


@hookspec
def register_ledger_store(register: Register[LedgerStore]) -> None:
    """Register stores that save the ledger. A node uses one (`p2p.plugins.store`); without one, it saves nothing.

    The factory is called with the keyword `directory` (a pathlib.Path that exists, 0700) and the settings, if any.
    """


@hookspec
def register_network(register: Register[Network]) -> None:
    """Register network plugins, such as a VPN. A node starts the ones in `p2p.plugins.networks`, in that order."""


@hookspec
def register_engine(register: Register[Engine]) -> None:
    """Register Kubernetes engines. A node uses one: `p2p.plugins.engine`."""


@hookspec
def register_job(register: Register[Job]) -> None:
    """Register background jobs. The agent and `kairos bridge` run the jobs that `p2p.plugins.jobs` selects."""


@hookspec
def register_peer_service(register: Register[PeerService]) -> None:
    """Register services that peers connect to by name. The agent and `kairos bridge` serve all of these services."""


@hookspec
def register_routes(register: Register[Sequence[Any]]) -> None:
    """Register HTTP API routes for the agent and `kairos bridge`. The registered factory returns a list of `Route`."""


@hookspec
def register_commands(register: Register[click.Command]) -> None:
    """Register subcommands of `kairos` (or `cluster.NAME`); the factory returns the click command."""


@hookspec
def register_actions(register: Register[Sequence[DashboardAction]]) -> None:
    """Register commands that the dashboard of `kairos bridge` may run. The factory returns `DashboardAction`s."""


@hookspec
def register_loss_handler(register: Register[LossHandler]) -> None:
    """Register what commands do for a plugin's data before they give up a machine, and after a loss or a rebuild."""


@hookspec
def register_extension(register: Register[Extension]) -> None:
    """Register what a plugin does within other commands, such as further checks of `kairos doctor`."""
