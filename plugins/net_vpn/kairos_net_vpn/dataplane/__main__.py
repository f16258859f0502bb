"""Runs the data plane with file descriptors that the agent has opened."""

from __future__ import annotations

import signal
import socket
import sys

from kairos_net_vpn.dataplane.confinement import give_up_privileges
from kairos_net_vpn.dataplane.control import ControlChannel
from kairos_net_vpn.dataplane.loop import DataPlane, warn


def main(arguments: list[str]) -> int:
    """Run with inherited file descriptors: control socket, TUN device, UDP socket, handover socket (optional)."""
    # Ctrl-C in the agent's terminal reaches this process too. The agent handles it, and shuts this process down.
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    warn(give_up_privileges())
    control, tun, udp, *handover_socket = (int(text) for text in arguments)
    opened = ControlChannel(
        socket.socket(fileno=control), socket.socket(fileno=handover_socket[0]) if handover_socket else None
    )
    return DataPlane(opened, tun, socket.socket(fileno=udp)).run()


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
