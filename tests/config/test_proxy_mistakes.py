"""A proxy's value that cannot work is a mistake."""

import pytest

from kairos_core.config import parse_config
from kairos_core.registry.registry import load_plugins
from tests.config.conftest import TOKEN

SECTIONS = load_plugins().sections()
PLAIN = "http://proxy:3128"


def read(p2p):
    config = parse_config([("a.yaml", f"p2p: {{network_token: {TOKEN}, {p2p}}}")], SECTIONS)
    assert "hunter2" not in " ".join(config.mistakes)
    return config


@pytest.mark.parametrize(
    "entry",
    ["10.*", "192.168.*.*", "*corp.example", "10.1.", "10.0.0.1-10.0.0.9", "*", "a.example/v2", "10.0.0.0/255.0.0.0"],
)
def test_an_exception_that_cannot_work_is_reported(entry):
    [mistake] = read(f"proxy: {{url: '{PLAIN}', no_proxy: ['{entry}']}}").mistakes
    assert mistake.startswith(f"p2p.proxy.no_proxy: '{entry}' ")


def test_the_usual_exceptions_are_accepted():
    entries = "localhost, '*.corp.example', .svc, my-host, 'a.example:5000', 192.0.2.1, 192.0.2.1/24, '::1', 'fd00::/8'"
    assert read(f"proxy: {{url: '{PLAIN}', no_proxy: [{entries}]}}").mistakes == ()


@pytest.mark.parametrize(("url", "word"), [("http://proxy:80800", "port"), ("http://ann:'hunter2'@proxy:1", "quotes")])
def test_a_url_that_cannot_work_is_reported(url, word):
    [mistake] = read(f'role: worker, proxy: {{url: "{url}"}}').mistakes
    assert word in mistake
