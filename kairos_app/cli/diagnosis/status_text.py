"""Formats the agent's status document as text: the short form, the verbose form, and the page of one machine.

All text from the document is escaped, because other machines have written parts of it.
"""

from __future__ import annotations

import time
from collections import Counter
from collections.abc import Iterable, Iterator
from typing import TYPE_CHECKING

from kairos_app.cli.activities import format_activities
from kairos_app.cli.output import VERDICT_COLORS, Colored, format_columns, format_table, printable
from kairos_app.health.words import machine_words

if TYPE_CHECKING:
    from kairos_app.api.status import MachineDocument, StatusDocument

CABLE = "cable"
"""The `check` name of the summary when this machine is disconnected."""

ACTIVITIES = ("rollout", "restart", "reboot", "kubernetes")
"""The labels of `Job.facts` that the short status shows, unless an activity of that kind says the same.

A plugin may report its work in progress with the first two. A reboot that is due is no activity, nor is a
version of Kubernetes that another tool has installed.
"""

DOWN = "down"
"""The label of `Job.facts` that names the applications that are down. The short status shows it too."""

UNCOPIED = ("backup copies", "volume copies")
"""The labels of `Job.facts` that say that backups are only on their own machine. The short status shows them too."""

MAX_MESSAGES = 8
"""The maximum number of machine messages below the short table."""

_GOOD_STATES = ("ready", "online")
_STATE_COLORS = {
    **dict.fromkeys(_GOOD_STATES, "green"),
    **dict.fromkeys(("offline", "failed", "no-master"), "red"),
    "removed": "bright_black",
}


def format_status(status: StatusDocument) -> str:
    """Return the health summary and the table of machines. Problems and work in progress add their own lines."""
    facts = status["facts"]
    kinds = {each["kind"] for each in status["activities"]}
    labels = [label for label in ACTIVITIES if label in facts and label not in kinds]
    work = [*(printable(f"{label.capitalize()}: {facts[label]}") for label in labels), *_in_progress(status)]
    down = (
        [Colored(f"Down: {facts[DOWN]} (for the reasons, run: kairos open)", "red").render()] if DOWN in facts else []
    )
    uncopied = [printable(f"{label.capitalize()}: {facts[label]}") for label in UNCOPIED if label in facts]
    messages = list(_machine_messages(status))
    table = format_machines(status)
    return "\n".join([*_findings(status), *down, *uncopied, *work, table, *([""] if messages else []), *messages])


def _in_progress(status: StatusDocument) -> list[str]:
    activities = status["activities"]
    return ["In progress:", *format_activities(activities, status), ""] if activities else []


def _findings(status: StatusDocument) -> Iterator[str]:
    """Yield the health summary and the other warnings, each followed by its fix."""
    summary = status["verdict"]
    found = [(summary["verdict"], summary["message"] or _phase(status), summary["remedy"])]
    found += [("note", f"Warning: {message}", remedy) for message, remedy in _warnings(status)]
    for verdict, message, remedy in found:
        yield Colored(message, VERDICT_COLORS.get(verdict)).render()
        if remedy:
            yield f"  -> {printable(remedy)}"
    if len(found) > 1 or found[0][2]:
        yield ""


def _warnings(status: StatusDocument) -> Iterator[tuple[str, str]]:
    """Yield the message and the remedy of each warning that the health summary does not repeat."""
    summary = status["verdict"]
    for each in status["findings"]:
        if each["code"]:
            is_repeated = (each["code"], each["subject"]) == (summary["code"], summary["subject"])
        else:  # a plugin's finding may have no code
            is_repeated = summary["message"].startswith(each["message"])
        if not is_repeated:
            yield each["message"], each["remedy"]


def _machine_messages(status: StatusDocument) -> Iterator[str]:
    """Yield the status messages of online machines that are not ready. Machines with the same message share a line."""
    names = _names(status)
    groups: dict[str, list[str]] = {}
    for machine in machines_of(status):
        is_unready = machine["alive"] and machine_words(machine).state not in _GOOD_STATES
        if is_unready and (message := _message(machine, status)):
            groups.setdefault(message, []).append(names[machine["peer"]])
    own = _message(status["me"], status)
    for message in sorted(groups, key=lambda message: message != own)[:MAX_MESSAGES]:
        senders = groups[message]
        more = f" and {len(senders) - 3} more" if len(senders) > 3 else ""
        yield printable(f"{', '.join(senders[:3])}{more}: {message}")
    if len(groups) > MAX_MESSAGES:
        yield "To see the messages of all machines: kairos status --verbose"


def machines_of(status: StatusDocument) -> list[MachineDocument]:
    """Return the machines in a status response, including this machine even before it has joined the network."""
    is_listed = any(machine["peer"] == status["me"]["peer"] for machine in status["machines"])
    return list(status["machines"]) if is_listed else [status["me"], *status["machines"]]


def format_machines(status: StatusDocument, *, verbose: bool = False) -> str:
    """Return the table of machines. `verbose` adds the short peer ids, the messages, and the offline bridges."""
    machines = [each for each in machines_of(status) if verbose or not _is_ended_bridge(each, status)]
    names = machine_names(machines)
    rows = [
        (
            names[machine["peer"]],
            machine_words(machine).role,
            _colored_state(machine),
            machine["address"],
            machine["version"],
            machine["details"].get("kubernetes"),
            _path(machine, status),
            *((machine["peer"][-8:], _message(machine, status)) if verbose else ("", "")),
        )
        for machine in machines
    ]
    return format_table(("NAME", "ROLE", "STATE", "ADDRESS", "KAIROS", "KUBERNETES", "PATH", "PEER", "MESSAGE"), rows)


def _is_ended_bridge(machine: MachineDocument, status: StatusDocument) -> bool:
    """Return True for the bridge of a finished job or a closed laptop. Its entry stays in the ledger for a day."""
    return machine["kind"] == "operator" and not machine["alive"] and machine["peer"] != status["me"]["peer"]


def machine_names(machines: Iterable[MachineDocument]) -> dict[str, str]:
    """Return the name of each machine by peer id. A missing or duplicate name gets the machine's short peer id."""
    names = {machine["peer"]: machine["name"] for machine in machines}
    counts = Counter(names.values())
    return {peer: _distinct_name(peer, name, counts[name]) for peer, name in names.items()}


def _distinct_name(peer: str, name: str, machines_with_name: int) -> str:
    """Return a machine's name, with the end of its peer ID if the name is missing or shared."""
    if not name:
        return peer[-8:]
    return name if machines_with_name == 1 else f"{name} ({peer[-8:]})"


def _names(status: StatusDocument) -> dict[str, str]:
    return machine_names(machines_of(status))


def _colored_state(machine: MachineDocument) -> Colored:
    state = machine_words(machine).state
    is_closed_bridge = machine["kind"] == "operator" and not machine["alive"]
    return Colored(state, _STATE_COLORS.get("removed" if is_closed_bridge else state, "yellow"))


def _path(machine: MachineDocument, status: StatusDocument) -> str:
    if machine["peer"] == status["me"]["peer"]:
        return "this machine"
    return " by ".join(filter(None, (machine["path"], machine["relayed_by"])))


def _message(machine: MachineDocument, status: StatusDocument) -> str:
    """Return a machine's status message. The last message of an offline machine is labelled as outdated."""
    state, _, message = machine_words(machine)
    if not machine["alive"]:
        return message or (f"last message: {machine['message']}" if machine["message"] else "")
    return "no contact: local workloads keep running" if state == "unknown" and _is_cut_off(status) else message


def _is_cut_off(status: StatusDocument) -> bool:
    return status["verdict"]["check"] == CABLE


def format_machine(machine: MachineDocument, status: StatusDocument) -> str:
    """Return the known facts about one machine, one on each line."""
    details = machine["details"]
    return _labelled(
        [
            ("name", machine["name"]),
            ("role", machine_words(machine).role),
            ("state", _colored_state(machine)),
            ("since", _time(machine["silent_since"])),
            ("message", _message(machine, status)),
            ("address", machine["address"]),
            ("endpoint", machine["underlay"]),
            ("path", "; ".join(filter(None, (_path(machine, status), machine["path_reason"])))),
            ("Kairos", machine["version"]),
            ("Kubernetes", details.get("kubernetes")),
            ("engine", details.get("engine")),
            ("OS", details.get("os") or machine["os"]),
            ("kernel", details.get("kernel")),
            ("arch", details.get("arch") or machine["arch"]),
            ("CPUs", details.get("cpus")),
            ("memory", _size(details.get("memory"))),
            ("disk", _size(details.get("disk"))),
            ("booted", _time(details.get("boot_time"))),
            ("peer id", machine["peer"]),
        ]
    )


def _size(count: object) -> str:
    return f"{count / 2**30:.1f} GiB" if isinstance(count, int) and 0 < count < 2**64 else ""


def _time(unix: object) -> str:
    if not isinstance(unix, int | float) or not 0 < unix < 2**33:
        return ""
    return time.strftime("%Y-%m-%d %H:%M:%S %Z", time.localtime(unix))


def _labelled(facts: Iterable[tuple[str, object]]) -> str:
    colored = ((label, value if isinstance(value, Colored) else Colored(str(value))) for label, value in facts if value)
    return "\n".join(f"{printable(label):<11} {value.render()}" for label, value in colored)


def format_verbose_status(status: StatusDocument) -> str:
    """Return the whole status: this node's facts and counters, the machines, and the reason for each path."""
    me = status["me"]
    summary = status["verdict"]
    facts = [
        ("node", f"{me['name']} ({me['peer']})"),
        ("summary", summary["message"]),
        ("to do", summary["remedy"]),
        ("network", status["network_id"]),
        ("phase", _phase(status)),
        ("cluster", _cluster(status)),
        *status["facts"].items(),
        ("guarantee", status["guarantee"]),
        ("ledger", f"{status['entries']} entries, digest {status['digest']}"),
        ("NAT", status["nat"]),
        ("milestones", _milestones(status["milestones"])),
        *((name, _metrics(metrics)) for name, metrics in status["networks"].items()),
        ("dropped", ", ".join(f"{name} {count}" for name, count in sorted(status["drops"].items()) if count)),
        *(("warning", warning) for warning in status["warnings"]),
    ]
    table = format_machines(status, verbose=True)
    return "\n".join([_labelled(facts), "", *_in_progress(status), table, *_path_reasons(status)])


def _path_reasons(status: StatusDocument) -> list[str]:
    """Return a table that shows how this node reaches each peer, and why. Identical rows are merged into one."""
    names = _names(status)
    reached = (machine for machine in status["machines"] if machine["path"])
    rows = [(names[machine["peer"]], _path(machine, status), machine["path_reason"]) for machine in reached]
    if len(rows) > 1 and len({row[1:] for row in rows}) == 1:
        rows = [(f"{len(rows)} peers", *rows[0][1:])]
    return ["", format_columns(("TO", "PATH", "WHY"), rows)] if rows else []


def _phase(status: StatusDocument) -> str:
    phase = status["phase"]
    message = status["me"]["message"]
    if phase == "ready" and _is_cut_off(status):
        return "no contact: local workloads keep running"
    return f"{phase}: {message}" if message else str(phase)


def _cluster(status: StatusDocument) -> str:
    name = status["cluster_id"] or "none yet"
    generation = status["generation"]
    return str(name) if generation == 1 else f"{name} (generation {generation})"


def _metrics(metrics: dict[str, float]) -> str:
    return ", ".join(f"{name.replace('_', ' ')} {round(value, 6):.15g}" for name, value in metrics.items())


def _milestones(milestones: dict[str, float]) -> str:
    """Format the startup milestones, each with its time in seconds since the agent started."""
    started = milestones.get("started")
    if started is None:
        return ""
    later = sorted((when, name) for name, when in milestones.items() if name != "started")
    return ", ".join(f"{name} after {when - started:.1f} s" for when, name in later)
