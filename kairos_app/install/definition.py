"""The definition of the agent and relay services: their files, links and command lines. No I/O.

The generated systemd units and OpenRC scripts have examples in tests/install/golden/.
"""

from __future__ import annotations

import json
import shlex
from dataclasses import asdict, dataclass

from kairos_sdk.host.oom_score import LAST_VICTIM
from kairos_sdk.service.definition import MARK, File, log_file
from kairos_sdk.service.openrc import Script
from kairos_sdk.service.systemd import Unit, format_command, quote_word

_RECORD = "# Installed as: "

SERVICE = "kairos"
RELAY = "kairos-relay"
STATE = "/var/lib/kairos"
RUN = "/run/kairos"
ENVIRONMENT = "/etc/kairos/agent.env"

ENVIRONMENT_TEXT = """\
# Environment of the Kairos agent, one NAME="value" a line. Yours: written once, readable by root alone.
# A proxy for downloads, for example: HTTPS_PROXY="http://user:password@proxy.example:3128"
"""

PROTECTED_MEMORY = "128M"
"""The memory of the agent and the VPN that the kernel never reclaims. More would also keep files that backups read."""

DEFAULT_PLACES = ("/etc/kairos", "/usr/local/cloud-config", "/oem")

_UNIT = """{mark} Yours belong into: systemctl edit {unit}
{record}
[Unit]
Description=Kairos, the agent of this node
Wants=network-online.target
After=network-online.target local-fs.target
RequiresMountsFor={places}
# A node that cannot start tries for ever: nobody may be near.
StartLimitIntervalSec=0

[Service]
Type=notify
EnvironmentFile=-{environment}
ExecStart={command}
Restart=always
# Below the five seconds after which the other nodes take it for gone.
RestartSec=2s
# Only the agent: the VPN's data plane goes on for the pods, and the next agent takes it over. Kubernetes is a service
# of its own.
KillMode=process
TimeoutStopSec=30s
# When the kernel kills a part of it for its memory, the agent starts that part again.
OOMPolicy=continue
# All traffic of the cluster passes through it, so pods run out of memory first. Its programs do not inherit the score.
OOMScoreAdjust={oom_score}
MemoryMin={memory}
# As much as all of Kubernetes' service, however many threads that has. More would also go to backups, which run here.
CPUWeight=100
LimitNOFILE=65536
{state}RuntimeDirectory=kairos
RuntimeDirectoryMode=0700
# A bridge on the same machine has its socket there too.
RuntimeDirectoryPreserve=yes
# It is root, since it makes devices and services; what it never does is taken from it. Nothing here makes a mount
# namespace (Kubernetes' mounts must be those of the machine) or a system call filter, which the VPN's data plane would
# inherit and pay for with each packet; that one gives up all privileges by itself.
NoNewPrivileges=yes
CapabilityBoundingSet=~CAP_SYS_BOOT CAP_SYS_TIME CAP_SYS_RAWIO CAP_SYS_PACCT

[Install]
WantedBy=multi-user.target
"""

_STATE = "StateDirectory=kairos\nStateDirectoryMode=0700\n"

_SCRIPT = """#!/sbin/openrc-run
{mark}
{record}

description="Kairos, the agent of this node"
{daemon}
# Below the five seconds after which the other nodes take it for gone; and for ever, since nobody may be near.
respawn_delay=2
respawn_max=0
retry="SIGTERM/30/SIGKILL/5"
rc_ulimit="-n 65536"

depend() {{
    need localmount
    use net
    after network-online firewall cgroups
}}

start_pre() {{
    checkpath --directory --mode 0700 {state} {run}
    # The log says who is in the network: root alone reads it.
    checkpath --file --mode 0600 {log}
}}

set -o allexport
if [ -f {environment} ]; then . {environment}; fi
set +o allexport
"""

_RELAY_UNIT = """{mark} Yours belong into: systemctl edit {service}
{record}
[Unit]
Description=Kairos relay, for machines that reach each other by nothing else
Wants=network-online.target
After=network-online.target
StartLimitIntervalSec=0

[Service]
Type=exec
ExecStart={command}
Restart=always
RestartSec=2s
LimitNOFILE=65536
# It begins as root, to listen on port 443 and read its certificate, and then becomes the user nobody for good.
CapabilityBoundingSet=CAP_NET_BIND_SERVICE CAP_DAC_READ_SEARCH CAP_SETUID CAP_SETGID
NoNewPrivileges=yes
ProtectSystem=strict
ProtectHome=read-only
PrivateTmp=yes
PrivateDevices=yes
ProtectControlGroups=yes
ProtectKernelModules=yes
ProtectKernelTunables=yes
RestrictAddressFamilies=AF_INET AF_INET6 AF_UNIX
RestrictNamespaces=yes
SystemCallArchitectures=native

[Install]
WantedBy=multi-user.target
"""

_RELAY_SCRIPT = """#!/sbin/openrc-run
{mark}
{record}

description="Kairos relay, for machines that reach each other by nothing else"
{daemon}
respawn_delay=2
respawn_max=0
rc_ulimit="-n 65536"

depend() {{
    need localmount
    use net
    after network-online firewall
}}

start_pre() {{
    checkpath --file --mode 0600 {log}
}}
"""


@dataclass(frozen=True, slots=True)
class ServiceFile(File):
    """A file that belongs to the Kairos service.

    If `yours` is set, the user may edit the file. Kairos then corrects only its permissions, never its content.
    """

    mode: int = 0o644
    yours: bool = False


@dataclass(frozen=True, slots=True)
class ServiceLink:
    """A symbolic link that makes the init system start the service at boot."""

    path: str
    target: str


Part = ServiceFile | ServiceLink


@dataclass(frozen=True, slots=True)
class AgentService:
    """The agent that a service starts: its executable and the options of `kairos start`. All paths are absolute."""

    program: tuple[str, ...]
    configs: tuple[str, ...] = ()
    state: str = STATE
    api: str = ""

    def command(self) -> tuple[str, ...]:
        """Return the command line, without options that have their default value. It contains no secret."""
        configs = (f"--config={config}" for config in self.configs)
        state = (f"--state={self.state}",) if self.state != STATE else ()
        api = (f"--api={self.api}",) if self.api else ()
        return (*self.program, "start", *configs, *state, *api)

    def record(self) -> str:
        """Return a comment line for the service file, which records the agent's installation options."""
        return _RECORD + json.dumps(asdict(self))


@dataclass(frozen=True, slots=True)
class RelayService:
    """The relay that a service starts: its executable and the options of `kairos relay`."""

    program: tuple[str, ...]
    options: tuple[str, ...] = ()

    def command(self) -> tuple[str, ...]:
        return (*self.program, "relay", *self.options)

    def record(self) -> str:
        """Return a comment line for the service file, which records the relay's installation options."""
        return _RECORD + json.dumps(asdict(self))


def has_record(text: str) -> bool:
    """Return True if Kairos wrote this service file."""
    return any(line.startswith(_RECORD) for line in text.splitlines())


def records_program(text: str, executable: str) -> bool:
    """Return True if Kairos wrote this service file, and the service runs the given executable."""
    start = _RECORD + json.dumps({"program": [executable]}).removesuffix("}")
    return any(line.startswith(start) for line in text.splitlines())


def read_record(text: str) -> AgentService | None:
    """Read the agent's options from a service file. None if they are damaged or Kairos did not write the file."""
    for line in text.splitlines():
        if line.startswith(_RECORD):
            try:
                saved = json.loads(line.removeprefix(_RECORD))
                saved |= {name: tuple(map(str, saved[name])) for name in ("program", "configs")}
                return AgentService(**saved)
            except ValueError, TypeError, KeyError:
                return None
    return None


def environment_file() -> ServiceFile:
    """Return the service's environment file. It is the only file of the service that may hold secrets."""
    return ServiceFile(ENVIRONMENT, ENVIRONMENT_TEXT, 0o600, yours=True)


def systemd_parts(service: AgentService | RelayService) -> tuple[Part, ...]:
    """Return the files and links of the agent's or relay's systemd service, enabled at boot."""
    if isinstance(service, RelayService):
        return relay_systemd_parts(service)
    unit = Unit(SERVICE)
    return (environment_file(), ServiceFile(unit.file, format_unit(service)), ServiceLink(unit.boot_link, unit.file))


def format_unit(service: AgentService) -> str:
    """Return the text of the agent's systemd unit."""
    return _UNIT.format(
        mark=MARK,
        unit=SERVICE,
        record=service.record(),
        places=" ".join(map(quote_word, (*(service.configs or DEFAULT_PLACES), service.state))),
        environment=ENVIRONMENT,
        command=format_command(service.command()),
        oom_score=LAST_VICTIM,
        memory=PROTECTED_MEMORY,
        state=_STATE if service.state == STATE else "",
    )


def openrc_parts(service: AgentService | RelayService) -> tuple[Part, ...]:
    """Return the files and links of the agent's or relay's OpenRC service, enabled at boot."""
    if isinstance(service, RelayService):
        return relay_openrc_parts(service)
    return environment_file(), *script_parts(Script(SERVICE), format_script(service))


def script_parts(script: Script, text: str) -> tuple[Part, ...]:
    """Return an init script with this text, the rule that rotates its log, and the link that starts it at boot."""
    rule = script.log_rotation()
    return (
        ServiceFile(script.file, text, 0o755),
        ServiceFile(rule.path, rule.content, rule.mode, restarts=rule.restarts),
        ServiceLink(script.boot_link, script.file),
    )


def format_script(service: AgentService) -> str:
    """Return the text of the init script."""
    program, *arguments = service.command()
    return _SCRIPT.format(
        mark=MARK,
        record=service.record(),
        daemon=Script(SERVICE).format_daemon(shlex.quote(program), arguments),
        log=log_file(SERVICE),
        state=shlex.quote(service.state),
        run=RUN,
        environment=ENVIRONMENT,
    )


def relay_systemd_parts(service: RelayService) -> tuple[Part, ...]:
    """Return the files and links of the relay's systemd service, enabled at boot."""
    unit = Unit(RELAY)
    command = format_command(service.command())
    text = _RELAY_UNIT.format(mark=MARK, service=RELAY, record=service.record(), command=command)
    return (ServiceFile(unit.file, text), ServiceLink(unit.boot_link, unit.file))


def relay_openrc_parts(service: RelayService) -> tuple[Part, ...]:
    """Return the files and links of the relay's OpenRC service, enabled at boot."""
    program, *arguments = service.command()
    script = Script(RELAY)
    daemon = script.format_daemon(shlex.quote(program), arguments)
    text = _RELAY_SCRIPT.format(mark=MARK, record=service.record(), daemon=daemon, log=log_file(RELAY))
    return script_parts(script, text)
