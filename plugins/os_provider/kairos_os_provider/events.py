"""The program `agent-provider-kairos`. It reads one event of kairos-agent from standard input, and prints the response.

Source of the protocol: mudler/go-pluggable, plugin.go and events.go. Source of the events: kairos-io/kairos, sdk/bus.
"""

from __future__ import annotations

import json
import sys
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any

from kairos_core import ConfigError, KairosError
from kairos_os_provider import image
from kairos_os_provider.bootstrap import bootstrap, run_kairos

type Payload = Mapping[str, Any]
type Response = dict[str, str]

USAGE = "kairos-agent runs this program, with an event's name as its argument. See: kairos --help"


def main() -> None:
    """Respond to the event that the first argument names. Errors go into the response, as the protocol requires."""
    if len(sys.argv) != 2 or sys.argv[1].startswith("-") or sys.stdin.isatty():
        sys.exit(USAGE)
    sys.stdout.write(json.dumps(respond(sys.argv[1], sys.stdin.buffer.read())))


def respond(event: str, request: bytes) -> Response:
    """Return the response to an event from kairos-agent. The response to an unknown event is empty.

    Unknown events are normal, because kairos-agent sends every event to every provider.
    """
    if event not in _HANDLERS:
        return {}
    try:
        return _HANDLERS[event](_payload(request))
    except KairosError as error:
        return {"error": str(error)}
    except OSError as error:
        return {"error": f"cannot handle {event}: {error}"}


def _payload(request: bytes) -> Payload:
    """Decode an event's data, which is in a temporary file if it is longer than 8192 bytes. Raises ConfigError."""
    try:
        envelope = json.loads(request)
        data = Path(envelope["file"]).read_bytes() if envelope.get("file") else envelope["data"]
        return dict(json.loads(data or "null") or {})
    except ValueError, TypeError, KeyError, AttributeError, RecursionError:
        raise ConfigError(
            'the event from kairos-agent is invalid: expected a JSON object with "name", "data" and "file".'
        ) from None


def _bootstrap(payload: Payload) -> Response:
    config = payload.get("config")
    if not isinstance(config, str):
        raise ConfigError(
            'the event from kairos-agent is invalid: expected the cloud-config as a string in the field "config".'
        )
    return {"state": bootstrap(config.encode(errors="replace").decode())}


def _install(payload: Payload) -> Response:
    raise ConfigError(
        "this provider cannot receive a cloud-config by QR code. Set install.auto: true in the cloud-config, "
        "or run: kairos-agent manual-install FILE"
    )


def _recovery(payload: Payload) -> Response:
    return {"state": "This provider has no remote recovery. Use the console or SSH."}


def _interactive_install(payload: Payload) -> Response:
    token = {
        "YAMLSection": "p2p.network_token",
        "AskFirst": True,
        "AskPrompt": "Join a Kairos p2p network?",
        "Prompt": "Network token (leave it empty to create a new network)",
        "IfEmpty": run_kairos("generate-token"),
    }
    engine = image.installed_engine()
    enable = [{"YAMLSection": f"{engine}.enabled", "Bool": True, "Prompt": f"Run {engine}?"}] if engine else []
    return {"data": json.dumps([token, *enable])}


def _install_engine(payload: Payload) -> Response:
    """Decline to install k3s or k0s during an image build. The base image has one, or the agent downloads k3s."""
    return {"state": "non-applicable"}


def _engine_info(payload: Payload) -> Response:
    engine = image.installed_engine()
    if engine is None:
        return {"state": "non-applicable"}
    return {"state": "success", "data": json.dumps({"provider": engine, "version": image.engine_version(engine)})}


_HANDLERS: Mapping[str, Callable[[Payload], Response]] = {
    "agent.bootstrap": _bootstrap,
    "agent.install": _install,
    "agent.interactive-install": _interactive_install,
    "agent.recovery": _recovery,
    "init.provider.install": _install_engine,
    "init.provider.info": _engine_info,
}
