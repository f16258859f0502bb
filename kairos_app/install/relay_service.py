"""Generates the relay's systemd or OpenRC service. No I/O. Example: tests/install/golden/relay-systemd.txt."""

from __future__ import annotations

import shlex

from kairos_app.install.definition import Part, RelayService, ServiceFile, ServiceLink
from kairos_app.install.openrc_script import script_parts
from kairos_sdk.service.definition import MARK, log_file
from kairos_sdk.service.openrc import Script
from kairos_sdk.service.systemd import Unit, format_command

NAME = "kairos-relay"

_UNIT = """{mark} Yours belong into: systemctl edit {service}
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

_SCRIPT = """#!/sbin/openrc-run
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


def relay_systemd_parts(service: RelayService) -> tuple[Part, ...]:
    """Return the files and links of the relay's systemd service, enabled at boot."""
    unit = Unit(NAME)
    text = _UNIT.format(mark=MARK, service=NAME, record=service.record(), command=format_command(service.command()))
    return (ServiceFile(unit.file, text), ServiceLink(unit.boot_link, unit.file))


def relay_openrc_parts(service: RelayService) -> tuple[Part, ...]:
    """Return the files and links of the relay's OpenRC service, enabled at boot."""
    program, *arguments = service.command()
    script = Script(NAME)
    daemon = script.format_daemon(shlex.quote(program), arguments)
    text = _SCRIPT.format(mark=MARK, record=service.record(), daemon=daemon, log=log_file(NAME))
    return script_parts(script, text)
