"""Generates the agent's OpenRC service, run by supervise-daemon. No I/O. Example: tests/install/golden/openrc.txt."""

from __future__ import annotations

import shlex

from kairos_app.install.definition import (
    ENVIRONMENT,
    RUN,
    SERVICE,
    AgentService,
    Part,
    ServiceFile,
    ServiceLink,
    environment_file,
)
from kairos_sdk.service.definition import MARK, log_file
from kairos_sdk.service.openrc import Script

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
    after network-online firewall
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


def openrc_parts(service: AgentService) -> tuple[Part, ...]:
    """Return the files and links of the agent's OpenRC service, enabled at boot."""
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
