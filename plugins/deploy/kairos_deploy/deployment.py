"""One run of `kairos deploy`: check, stage, install, wait, connect, observe.

No machine is changed until all have passed their checks, and none is installed until all have a tested copy of Kairos,
and one in each LAN a verified copy of k3s. Each step starts from what it finds on the machine, so a run resumes an
interrupted one.

The copies are staged in `/opt/kairos/.deploy`, which a failure deletes on all machines. A memory cgroup that was turned
on and a firewall that was opened stay. A new machine on which the installation fails returns to its earlier state, and
the others stay installed.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path

import click

from kairos_app.cli.plugins.plugin_commands import plugin_command_names
from kairos_app.install.added_plugins import find_plugins
from kairos_core import KairosError
from kairos_deploy.bridge import Bridge
from kairos_deploy.cluster_plugins import read_master_inventories
from kairos_deploy.config_file import ConfigFile
from kairos_deploy.deployed_builds import deployed_builds, record_builds
from kairos_deploy.deployed_files import ANY_MACHINE, DeployedFiles
from kairos_deploy.facts import CONFIG
from kairos_deploy.file_check import check_file
from kairos_deploy.growth import advise, count_masters, remember
from kairos_deploy.ip_versions import check_ip_versions
from kairos_deploy.k3s_copies import K3sCopies
from kairos_deploy.k3s_supply import K3sSupply, choose_version
from kairos_deploy.kairos_supply import KairosSupply
from kairos_deploy.kept_release import ClusterRelease, approve_files, rebuild_source
from kairos_deploy.kubectl_access import check_kubectl, set_up_kubectl, wait_for_bridge
from kairos_deploy.machine import Machine, on_each, raise_for
from kairos_deploy.masters import Masters, print_lines
from kairos_deploy.memory_cgroup import MemoryCgroups
from kairos_deploy.new_addresses import plan_new_addresses, restart_etcd
from kairos_deploy.new_config import Choices, new_config
from kairos_deploy.observation import Observation
from kairos_deploy.preflight import NOT_INSTALLED, UNCHANGED, check_machines, examine_machines, find_seeds, is_installed
from kairos_deploy.processes import DeployError
from kairos_deploy.readiness import replace_namesakes, wait_for_other_machines, wait_until_ready
from kairos_deploy.replacements import confirm_replacements
from kairos_deploy.restic_supply import bring_restic
from kairos_deploy.staging import Staging
from kairos_deploy.supported_versions import refuse_old_kairos, refuse_old_members
from kairos_deploy.updates import (
    find_rejection,
    in_update_order,
    rejection_error,
    wait_for_later_restarts,
    wait_for_restart,
)
from kairos_deploy.worker_file import file_for, remove_database, worker_file
from kairos_sdk.engine.cluster_versions import remember_version
from kairos_sdk.host.blocking import finish_in_thread
from kairos_sdk.host.releases import Release

SEARCH_TIME = 8.0
"""Seconds in which the bridge looks for an existing cluster of the file. Seeds and mDNS answer within one or two."""

_JOIN = """\
# Written by kairos deploy. This machine was added to a cluster, so it must not form a new one with other new machines.
p2p:
  minimum_nodes: {}
"""


@dataclass(frozen=True, slots=True, kw_only=True)
class Options:
    """The options of `kairos deploy`."""

    path: Path
    choices: Choices
    release: Release | None
    bring_k3s: bool
    update: bool
    bridge: str | None
    timeout: float
    yes: bool = False
    open_firewall: bool = False
    enable_cgroup: bool = False
    has_automatic_masters: bool = False
    dry_run: bool = False


class Deployment:
    """One run of `kairos deploy`, including the SSH logins. `scratch` is a private temporary directory."""

    def __init__(self, machines: Sequence[Machine], options: Options, scratch: Path) -> None:
        self._machines = machines
        self._options = options
        self._kairos = KairosSupply(options.release, find_plugins(options.choices.without), scratch)
        self._copies = K3sCopies()
        self._inventories: list[object] = []  # of the masters
        self._files: dict[Machine, ConfigFile] = {}  # the cluster's file, as each machine gets it
        self._k3s_choices = options.choices
        self._incomplete: list[Machine] = []  # chosen once, because a status can change during the run
        self._blank: list[Machine] = []  # those of them that lack Kairos
        self._cgroups = MemoryCgroups(is_allowed=options.enable_cgroup, timeout=options.timeout)
        self._masters = Masters(machines, is_automatic=options.has_automatic_masters)

    async def run(self) -> None:
        """Check the machines, install Kairos on them, and wait for the cluster. Raises KairosError."""
        options = self._options
        existing = ConfigFile.read(options.path)
        choices = options.choices if existing else replace(options.choices, nodes=self._nodes)
        if existing:
            choices.check_against(existing)
            check_file(existing, may_refuse=True)
        else:
            choices.check()
        engine = existing.summary.engine if existing else choices.engine or "k3s"
        await check_machines(self._machines, engine, existing, self._cgroups, update=options.update)
        if not existing and choices.masters is None:
            masters = await self._masters.recommend(engine, self._nodes, may_ask=not options.yes)
            choices = replace(choices, masters=masters)
        self._incomplete = [machine for machine in self._machines if _is_incomplete(machine, existing)]
        self._blank = [machine for machine in self._incomplete if not is_installed(machine)]
        await self._find_archives()
        config = existing or await self._create_config(choices)
        if not existing:
            check_file(config)
        bridge = Bridge(config)
        try:
            await self._deploy(config, bridge, is_new=existing is None)
        except BaseException:
            if bridge.is_new:
                await bridge.stop()
            raise
        finally:
            await self._copies.close()

    @property
    def _nodes(self) -> int:
        return self._options.choices.nodes or len(self._machines)

    async def _deploy(self, config: ConfigFile, bridge: Bridge, *, is_new: bool) -> None:
        try:
            if self._options.bridge == "service" and not await bridge.can_be_service():
                raise DeployError(
                    "systemd is not running for this user, so `kairos bridge` cannot be installed as a service. Omit "
                    "--bridge."
                )
            has_cluster = not is_new and await self._has_cluster(bridge)
            if any(map(self._gets_other_kairos, self._machines)):
                await refuse_old_kairos(self._machines, bridge)
            await self._prepare_version(config, bridge, has_cluster=has_cluster)
            await check_ip_versions(self._machines, config, bridge, has_cluster=has_cluster)
            config = await self._pin_k3s(config, has_cluster=has_cluster) if not is_new else config
            await self._plan_masters(config, bridge, has_cluster=has_cluster)
            changing = await self._choose_changes(config, bridge, has_cluster=has_cluster)
            self._confirm(changing, config)
            may_move = has_cluster and self._options.update
            address_change = await plan_new_addresses(self._files if may_move else {}, bridge, yes=self._options.yes)
            if has_cluster and not all(map(is_installed, changing)):
                self._inventories = await read_master_inventories(bridge)
            kept = await ClusterRelease.read(bridge) if has_cluster else ClusterRelease()
            k3s = K3sSupply(config, self._k3s_choices, always_bring=self._options.bring_k3s, cluster=kept)
            await self._stage(changing, config, k3s, bridge, has_cluster=has_cluster)
        except KairosError:
            if is_new:  # no machine has this token, and the next run may have other hosts or options
                config.path.unlink()
                click.echo(f"Deleted {config.path} again.")
            raise
        if any(machine.is_local for machine in changing):
            await bridge.stop()  # the agent needs the usual port and socket, and the bridge then chooses others
        repaired = [each for each in changing if self._options.update and _is_broken(each)]
        await self._install(changing, config, bridge, is_at_once=address_change is not None)
        await bridge.start()
        if address_change:
            await restart_etcd(address_change, bridge, self._options.timeout)
        if not has_cluster and len(self._machines) < config.summary.nodes_to_start:
            await wait_for_other_machines(self._machines, config.summary.nodes_to_start)
        blank = [machine for machine in changing if has_cluster and not is_installed(machine)]
        postponed = await replace_namesakes(blank, bridge, yes=self._options.yes, timeout=self._options.timeout)
        await self._wait_for_cluster(config, bridge, repaired)
        await replace_namesakes(postponed, bridge, yes=self._options.yes, timeout=self._options.timeout)
        config.mark_deployed()
        cluster_id = self._cluster_id()
        await wait_for_bridge(bridge, cluster_id)
        await self._remove_database_from_workers(changing, config, bridge)
        await self._masters.name_spares(bridge)
        if k3s.brought and len({*k3s.brought, *kept.files}) > 1:
            await approve_files(bridge, config.summary.network_id, k3s.brought)
        await self._finish(config, bridge, cluster_id, has_cluster=has_cluster)

    async def _finish(self, config: ConfigFile, bridge: Bridge, cluster_id: str, *, has_cluster: bool) -> None:
        """Set up kubectl, wait until the cluster works, and print the next steps."""
        if config.summary.awaits_restore and all(each.status.is_in_first_generation for each in self._machines):
            restore = bridge.shell_command("restore DESTINATION")
            click.echo(f"The cluster has an external database, so Kubernetes starts only with: {restore}")
            return
        await self._offer_growth(config, bridge)
        context = await set_up_kubectl(bridge, cluster_id, self._options.bridge)  # the advice needs kubectl
        await Observation(self._machines, bridge, has_cluster=has_cluster).wait(self._options.timeout)
        await check_kubectl(bridge, context, self._options.bridge)
        self._print_next_steps(bridge)

    async def _wait_for_cluster(self, config: ConfigFile, bridge: Bridge, repaired: Sequence[Machine]) -> None:
        """Wait until all machines are ready. The `repaired` ones have got an update while they were not."""
        election = self._masters.election
        on_failure = partial(election.continue_without, nodes_to_start=config.summary.nodes_to_start)
        wait = partial(wait_until_ready, awaits_restore=config.summary.awaits_restore)
        restic = asyncio.create_task(
            bring_restic(self._machines, config, always=self._options.bring_k3s, source=self._options.choices.source)
        )
        try:
            await wait(self._machines, bridge, self._options.timeout, on_failure=on_failure)
            await restic
        except DeployError:
            await election.finish()  # the advice may be to start a new cluster without the elected master
            raise
        finally:
            restic.cancel()
            await asyncio.wait({restic})
        await wait(await election.finish(), bridge, self._options.timeout)
        for machine in repaired:
            await self._confirm_update(machine, config, bridge)
        if self._updates_file(config):
            await wait_for_later_restarts(self._machines, bridge, self._options.timeout)

    async def _choose_changes(self, config: ConfigFile, bridge: Bridge, *, has_cluster: bool) -> list[Machine]:
        """Choose each machine's file, and return those that change. Until the election, any may need the database."""
        can_inherit = has_cluster and await _can_inherit_database(config, bridge)
        self._files = {each: file_for(each, config) if can_inherit else config for each in self._machines}
        return [machine for machine in self._machines if self._needs_change(machine, config)]

    def _has_file(self, machine: Machine, config: ConfigFile) -> bool:
        """A worker with the complete file needs no update, because the last step of each run corrects that."""
        return machine.facts.files.get(CONFIG) in (config.text, self._files[machine].text)

    async def _remove_database_from_workers(
        self, changed: Sequence[Machine], config: ConfigFile, bridge: Bridge
    ) -> None:
        if not await _can_inherit_database(config, bridge):
            return
        texts = {each: each.facts.files.get(CONFIG) for each in self._machines}
        texts |= {each: self._files[each].text for each in changed}
        workers = await remove_database([each for each in texts if texts[each] == config.text], config)
        DeployedFiles(config.path).record({each.name: worker_file(config).text for each in workers})
        await wait_until_ready(workers, bridge, self._options.timeout, awaits_restore=config.summary.awaits_restore)

    def _print_next_steps(self, bridge: Bridge) -> None:
        if any(machine.status.lacks_pod_network for machine in self._machines):
            click.echo(
                "Next, install your CNI plugin, unless the cluster has one. Nodes are NotReady until it runs on them.\n"
                "Let it use a tunnel, such as VXLAN, between the nodes' internal IPs."
            )
        if "test" in plugin_command_names("cluster"):
            click.echo(f"To test the network, DNS, storage and Ingress, run: {bridge.shell_command('cluster test')}")

    async def _plan_masters(self, config: ConfigFile, bridge: Bridge, *, has_cluster: bool) -> None:
        """Plan the masters of a cluster that has yet to form. Measure the new machines, and all if it should grow."""
        if has_cluster:
            could_grow = count_masters(await bridge.get("fleet/masters")) <= 1
        else:
            if self._options.has_automatic_masters and not self._masters.is_settled:
                click.echo(f"{config.path} sets the number of masters, to {config.summary.masters}.")
            await self._masters.plan(config)
            could_grow = config.summary.masters == 1
        is_wanted = could_grow and self._options.has_automatic_masters
        machines = [each for each in self._machines if is_wanted or not each.status.cluster_id]
        await self._masters.measure(machines, config.summary.engine, config)  # before Kubernetes keeps the disks busy
        self._masters.warn_of_small_machines(config)

    async def _offer_growth(self, config: ConfigFile, bridge: Bridge) -> None:
        measured = {machine.status.peer: each.obstacle for machine, each in self._masters.measured.items()}
        obstacles = await finish_in_thread(remember, config, measured)
        if measured and self._options.choices.masters is None and not self._masters.is_settled:
            print_lines(advise(await bridge.get("fleet/masters"), obstacles, bridge.shell_command))

    async def _find_archives(self) -> None:
        await self._kairos.prepare_for([machine for machine in self._machines if self._gets_kairos(machine)])

    def _gets_kairos(self, machine: Machine) -> bool:
        """A machine that only lacks k3s keeps its Kairos, as the other machines do."""
        return self._options.update or machine in self._blank

    def _gets_other_kairos(self, machine: Machine) -> bool:
        return self._gets_kairos(machine) and machine.facts.get("build") != self._kairos.build_for(machine)

    async def _create_config(self, choices: Choices) -> ConfigFile:
        if choices.engine in (None, "k3s"):
            choices = replace(choices, k3s_version=await choose_version(self._machines, choices, None))
        routes = [route for machine in self._machines for route in machine.facts.routes]
        seeds = await find_seeds(self._machines)
        config = await finish_in_thread(
            new_config, self._options.path, choices, seeds, routes, has_release=self._options.release is not None
        )
        await finish_in_thread(config.save)
        click.echo(f"Wrote {config.path}. You need this file to reach the cluster and to add machines.")
        return config

    async def _forget_erased_cluster(self, bridge: Bridge) -> None:
        """Restart a bridge whose cluster had only machines that are blank now. It would teach them that cluster."""
        blank = {each.facts.get("hostname").lower() for each in self._machines if not each.facts.all("election")}
        blank |= {name.partition(".")[0] for name in blank}
        deadline = time.monotonic() + SEARCH_TIME
        while not bridge.is_new and not any(each.facts.all("election") for each in self._machines):
            status = await bridge.status()
            if status is None or not status["cluster_id"]:
                return
            nodes = [each for each in status["machines"] if each["kind"] == "node"]
            if any(each["name"].lower() not in blank for each in nodes):
                return
            if not any(each["alive"] for each in nodes):
                await bridge.restart()
                click.echo(
                    "All machines of the earlier cluster were erased or reinstalled, so a new, empty cluster forms. To "
                    f"get the old one back from a backup, run later: {bridge.shell_command('restore FILE --force')}"
                )
                return
            if time.monotonic() > deadline:  # other machines have the same names
                return
            await asyncio.sleep(0.2)

    async def _has_cluster(self, bridge: Bridge) -> bool:
        await bridge.start()
        await self._forget_erased_cluster(bridge)
        deadline = time.monotonic() + SEARCH_TIME
        while not any(each.status.cluster_id for each in self._machines):
            if await bridge.cluster_id():
                break
            if time.monotonic() > deadline:
                return False
            await asyncio.sleep(0.2)
        return True

    async def _prepare_version(self, config: ConfigFile, bridge: Bridge, *, has_cluster: bool) -> None:
        """Check the Kubernetes of an existing cluster. A new one gets that of the cluster which it rebuilds, if any."""
        if has_cluster:
            if config.summary.engine == "k3s" and any(map(self._gets_other_kairos, self._machines)):
                await refuse_old_members(self._machines, bridge)
            return
        remember_version(config.summary.network, config.summary.network_id, "")
        if saved := rebuild_source(config, {each.facts.arch for each in self._machines}):
            self._k3s_choices = replace(self._k3s_choices, source=saved)

    async def _pin_k3s(self, config: ConfigFile, *, has_cluster: bool) -> ConfigFile:
        is_open = config.summary.engine == "k3s" and not any(map(config.install_setting, ("version", "source")))
        if not is_open or all(map(is_installed, self._machines)):
            return config
        if version := await choose_version(self._machines, self._k3s_choices, config, has_cluster=has_cluster):
            config = config.with_k3s_version(version)
            await finish_in_thread(config.save, replace=True)
            click.echo(f"Pinned k3s {version} in {config.path}.")
        return config

    def _needs_change(self, machine: Machine, config: ConfigFile) -> bool:
        if machine in self._incomplete:
            return True
        differs = not self._has_file(machine, config)
        if self._options.update:
            return differs or machine.facts.get("build") != self._kairos.build_for(machine)
        hint = "; its file differs, and --update replaces it" if differs else ""
        machine.say(f"already installed{hint}")
        return False

    def _confirm(self, changing: Sequence[Machine], config: ConfigFile) -> None:
        deployed = DeployedFiles(config.path)
        deployed.record(
            {each.name: each.facts.files[CONFIG] for each in self._machines if self._has_file(each, config)}
        )
        replaced = {machine: self._files[machine] for machine in changing if self._gets_kairos(machine)}
        confirm_replacements(replaced, self._kairos, deployed, yes=self._options.yes)

    async def _stage(
        self, machines: Sequence[Machine], config: ConfigFile, k3s: K3sSupply, bridge: Bridge, *, has_cluster: bool
    ) -> None:
        """Stage and check the machines. Meanwhile, a new cluster's bridge starts. Raises KairosError."""
        newcomers = [machine for machine in self._machines if not machine.status.cluster_id]
        # Without a quorum in the token, minimum_nodes would change the quorum.
        could_split = has_cluster and config.summary.quorum and len(newcomers) >= config.summary.nodes_to_start

        staging = Staging(kairos=self._kairos, k3s=k3s, copies=self._copies, inventories=self._inventories)

        async def stage(machine: Machine) -> None:
            # The agent reads the others later, because "_" sorts after ".".
            files = {"kairos.yaml": self._files[machine].text} | self._masters.files_for(machine)
            if could_split and machine in newcomers:
                files["kairos_join.yaml"] = _JOIN.format(len(newcomers) + 1)
            await staging.stage(machine, files, gets_kairos=self._gets_kairos(machine))

        copying = asyncio.create_task(on_each(machines, stage))
        try:
            await bridge.start()
            errors = await copying or await self._examine(machines)
            raise_for(errors, NOT_INSTALLED if self._cgroups.has_changed_machines else UNCHANGED)
        except KairosError:
            await copying
            await self._copies.close()
            await on_each(machines, lambda machine: machine.ssh.step("discard"))
            raise
        finally:
            copying.cancel()
            await asyncio.wait({copying})

    async def _examine(self, staged: Sequence[Machine]) -> Mapping[Machine, KairosError]:
        """Run the doctor, and wait for the first copies of k3s. No machine is changed before those have arrived."""
        # A node that works is not refused for what the doctor finds.
        doubtful = [machine for machine in self._machines if not machine.status.is_ready]
        wait = self._copies.wait if self._cgroups.pending else self._copies.wait_if_first  # a reboot ends a copy
        return await examine_machines(
            doubtful, staged, open_firewall=self._options.open_firewall, cgroups=self._cgroups, last_check=wait
        )

    async def _install(
        self, changing: Sequence[Machine], config: ConfigFile, bridge: Bridge, *, is_at_once: bool
    ) -> None:
        """Start new machines together. Restart working nodes one at a time, masters first, as upgrades require."""
        deployed = DeployedFiles(config.path)

        async def commit(machine: Machine) -> None:
            await self._copies.wait(machine)
            deployed.record({ANY_MACHINE: self._files[machine].text})
            builds = self._kairos.staged_builds(machine)
            record_builds(machine.name, builds | deployed_builds(machine.name))  # a failure can leave either
            await machine.commit()
            deployed.record({machine.name: self._files[machine].text})
            if builds:
                record_builds(machine.name, builds)

        others = [machine for machine in changing if is_at_once or not machine.status.is_ready]
        # A machine that has the file already counts too: an earlier run may have stopped at it.
        candidates = self._machines if self._options.update else changing
        working = [each for each in candidates if each.status.is_ready and not is_at_once]
        working = in_update_order(working, [each for each in working if await find_rejection(each)])
        stopped = [machine for machine in self._machines if machine not in changing and not machine.status.peer]
        failure = "the service could not be started on these machines. Run the command again to continue:"
        raise_for(await on_each(stopped, lambda machine: machine.ssh.step("start")), failure)
        await self._masters.election.update_installed()
        untouched = list(changing)
        for machine in working:
            if machine in changing:
                untouched.remove(machine)
                raise_for(await on_each([machine], commit), failure)
            await self._confirm_update(machine, config, bridge, untouched)
        if errors := await on_each(others, commit):
            await self._masters.election.continue_without(errors, config.summary.nodes_to_start)
            raise_for(errors, failure)
        # Last, so that their agents start with the new files.
        removed = [machine for machine in self._machines if machine.facts.has("left")]
        failure = "these machines could not join again. Run the command again to continue:"
        raise_for(await on_each(removed, Machine.rejoin), failure)

    async def _confirm_update(
        self, machine: Machine, config: ConfigFile, bridge: Bridge, untouched: Sequence[Machine] = ()
    ) -> None:
        """Wait until a machine's Kubernetes runs with the file. Raises DeployError."""
        if not self._updates_file(config):
            await wait_until_ready([machine], bridge, self._options.timeout)
            return
        await wait_for_restart(machine, bridge, self._options.timeout)
        if rejection := await find_rejection(machine):
            raise rejection_error(machine, rejection, config.path, untouched)
        machine.say(machine.status)

    def _updates_file(self, config: ConfigFile) -> bool:
        """Return False if the run is only about the program. A restart of Kubernetes is then not its result."""
        if not self._options.update:
            return False
        if not all(self._has_file(each, config) for each in self._machines):
            return True
        return all(each.facts.get("build") == self._kairos.build_for(each) for each in self._machines)

    def _cluster_id(self) -> str:
        for machine in self._machines:
            if machine.status.problem:
                machine.say(f"warning: {machine.status.problem}")
        clusters = {machine.status.cluster_id for machine in self._machines}
        if len(clusters) > 1:
            raise DeployError(
                f"the machines are in {len(clusters)} clusters instead of one. For details: "
                f"{self._machines[0].doctor_command}"
            )
        return clusters.pop()


async def _can_inherit_database(config: ConfigFile, bridge: Bridge) -> bool:
    """Return True if the file names a database, and the masters run the plugin fleet, which passes its URL on."""
    return worker_file(config).text != config.text and bool(await read_master_inventories(bridge))


def _is_broken(machine: Machine) -> bool:
    return is_installed(machine) and not machine.status.is_ready


def _is_incomplete(machine: Machine, config: ConfigFile | None) -> bool:
    """Return True if a machine lacks Kairos or k3s. The master that kept the files of k3s may be lost."""
    if not is_installed(machine):
        return True
    if config is None or machine.facts.files.get(CONFIG) not in (config.text, worker_file(config).text):
        return False  # only --update replaces another file
    if machine.facts.has("left"):  # it has erased Kubernetes
        return True
    is_pinned = config.summary.engine == "k3s" and bool(config.install_setting("version"))
    return is_pinned and machine.status.has_failed and not machine.facts.get("k3s")
