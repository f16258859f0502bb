"""Which host `kairos open` takes a name for, if the cluster also has hosts outside .kairos."""

import json

import pytest
from kairos_apps.custom_domains import choose_host
from kairos_apps.report import Report

from kairos_app.cli.progress import Progress
from kairos_core import ControlError

LISTED = ("shop.kairos", "*.preview.kairos", "api.shop.kairos")
ONLY_ON_THE_MASTER = ("shop.example.com", "*.example.org", "api.shop", "nas", "node.kairos")


class Bridge:
    """The answers of a bridge's API."""

    def __init__(self, *, has_master=True):
        self._has_master = has_master

    def status(self):
        return self.get("status")

    def get(self, path):
        if path == "status":
            return {"machines": [{"role": "master", "alive": self._has_master, "engine": "ready"}]}
        return [{"host": each} for each in LISTED]

    def text(self, _path, query):
        hosts = LISTED + ONLY_ON_THE_MASTER if self._has_master else LISTED
        return json.dumps([Report(host=each).to_json() for each in hosts])


@pytest.mark.parametrize(
    ("text", "page"),
    [
        ("http://shop.kairos", "shop.kairos"),
        ("pr1.preview", "pr1.preview.kairos"),
        ("node", "node.kairos"),
        ("api.shop", "api.shop.kairos"),
        ("http://api.shop", "api.shop"),
        ("Shop.Example.com.", "shop.example.com"),
        ("https://shop.example.com/a b", "shop.example.com/a%20b"),
        ("http://*.example.org", "www.example.org"),
        ("nas", "nas"),
        ("new", "new.kairos"),
    ],
)
def test_a_name_means_a_host_that_exists_and_one_below_kairos_comes_first(text, page):
    assert "".join(choose_host(Bridge(), text, Progress(0))) == page


def test_a_link_to_another_site_is_refused():
    with pytest.raises(ValueError, match="is not a name"):
        choose_host(Bridge(), "https://example.net", Progress(0))


def test_a_host_is_not_denied_while_no_master_can_be_asked():
    with pytest.raises(ControlError, match="no master is ready"):
        choose_host(Bridge(has_master=False), "shop.example.com", Progress(0))
