"""A fake init system for the installation tests."""

from __future__ import annotations

import pytest

from kairos_app.install.init_system import SystemdInit


class FakeInit(SystemdInit):
    """A fake systemd that records the commands it receives."""

    def __init__(self) -> None:
        self.running = False
        self.told: list[str] = []

    def reload(self) -> None:
        self.told.append("reload")

    def is_running(self) -> bool:
        return self.running

    def start(self, *, afresh: bool) -> None:
        self.told.append("restart" if afresh else "start")
        self.running = True

    def stop(self) -> None:
        self.told.append("stop")
        self.running = False


@pytest.fixture
def init() -> FakeInit:
    return FakeInit()
