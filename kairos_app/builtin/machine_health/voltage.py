"""Reads the undervoltage alarm of a Raspberry Pi.

Every 2 s, the kernel asks the firmware whether the voltage has dropped since its last question, and the alarm shows
that answer until the next one. So the shortest drop sets it for 2 s, and nothing remembers a drop before the agent's
start. Source: Linux, drivers/hwmon/raspberrypi-hwmon.c.
"""

from __future__ import annotations

from pathlib import Path

from kairos_sdk.host.files import read_or_empty

INTERVAL = 1.5
"""Seconds between two readings. With more than 2, short drops would be missed. A reading does not ask the firmware."""


def find_alarm(sensors: Path = Path("/sys/class/hwmon")) -> Path | None:
    """Return the file of the alarm, or None if this machine has no such sensor."""
    names = (name for name in sensors.glob("*/name") if read_or_empty(name).strip() == "rpi_volt")
    return next((name.with_name("in0_lcrit_alarm") for name in names), None)


def is_set(alarm: Path) -> bool:
    """Return True if the voltage has just been too low."""
    return read_or_empty(alarm).strip() == "1"
