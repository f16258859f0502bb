"""Generates the agent's systemd service. No I/O. Example: tests/install/golden/systemd.txt."""

from __future__ import annotations

from kairos_app.install.definition import (
    ENVIRONMENT,
    SERVICE,
    STATE,
    AgentService,
    Part,
    ServiceFile,
    ServiceLink,
    environment_file,
)
from kairos_sdk.service.definition import MARK
from kairos_sdk.service.systemd import Unit, format_command, quote_word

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


def systemd_parts(service: AgentService) -> tuple[Part, ...]:
    """Return the files and links of the agent's systemd service, enabled at boot."""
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
        state=_STATE if service.state == STATE else "",
    )
