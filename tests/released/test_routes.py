"""A client of a released API keeps working, also with the routes of plugins."""

import pytest

from tests.released import route_table
from tests.released.programs import ask
from tests.released.sources import LAST_RELEASE, unpack


@pytest.mark.integration
def test_every_released_route_keeps_its_fields_and_demands_nothing_new(tmp_path):
    released = ask(unpack(LAST_RELEASE, tmp_path), route_table.__file__, tmp_path)
    assert {
        f"GET /api/v1/{name}" for name in ("apps", "backups", "images", "names", "notify", "volumes")
    } <= released.keys()
    assert "200 application/json $.machines[].alive: boolean" in released["GET /api/v1/status"]["offers"]

    current = route_table.routes()
    assert released.keys() - current.keys() == set()
    breaks = []
    for name, old in released.items():
        breaks += [f"{name} lacks {each}" for each in old["offers"] if each not in current[name]["offers"]]
        breaks += [f"{name} needs {each}" for each in current[name]["needs"] if each not in old["needs"]]
    assert breaks == []
