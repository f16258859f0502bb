"""Opens a link in the user's browser."""

import os
import sys

from kairos_sdk.system.processes import start_detached


def open_browser(url: str) -> None:
    """Start the browser without waiting for it. Does nothing without a desktop, or under sudo."""
    has_desktop = sys.platform != "linux" or any(map(os.environ.get, ("DISPLAY", "WAYLAND_DISPLAY", "BROWSER")))
    if has_desktop and "SUDO_UID" not in os.environ:  # the browser would run as root
        # In its own process, because some browsers return only when their window is closed.
        start_detached([sys.executable, "-P", "-m", "webbrowser", url])
