"""A command repeats a read while the agent is slow or restarts, for a limited time."""

import http.server
import json
import threading
from contextlib import ExitStack, contextmanager

import click
import pytest
from click.testing import CliRunner

from kairos_app.api import client as client_module
from kairos_app.api import retries
from kairos_app.api.client import ApiClient, NoAnswerError
from kairos_app.api.client_errors import AgentError, HungAgentError, InterruptionError
from kairos_app.api.retries import retry_read, with_retries, without_retries
from kairos_app.cli.options import api_option
from kairos_core import ControlError
from kairos_testing.ports import free_port

ERRORS = {"busy": 503, "no_answer": 503, "engine": 503, "refused": 409}


class Clock:
    def __init__(self):
        self.now = 0.0
        self.on_pause = lambda: None

    def monotonic(self):
        return self.now

    def sleep(self, seconds):
        self.now += seconds
        self.on_pause()


@pytest.fixture(autouse=True)
def clock(monkeypatch):
    monkeypatch.setattr(retries, "time", clock := Clock())
    return clock


@contextmanager
def agent(*behaviors, port=0):
    """Yield the endpoint of a server that treats one request after the other in these ways. The last one stays."""
    remaining = list(behaviors)

    class Handler(http.server.BaseHTTPRequestHandler):
        def do_GET(self):
            self.rfile.read(int(self.headers.get("Content-Length", 0)))
            behavior = remaining.pop(0) if len(remaining) > 1 else remaining[0]
            if behavior == "hang":
                self.rfile.read()
            elif behavior != "close":
                self.send_response(ERRORS.get(behavior, 200))
                self.end_headers()
                error = {"error": {"code": behavior, "message": behavior}}
                self.wfile.write(json.dumps(error if behavior in ERRORS else behavior).encode())

        def do_POST(self):
            self.do_GET()

        def log_message(self, *_):
            pass

    with http.server.HTTPServer(("127.0.0.1", port), Handler) as server:
        thread = threading.Thread(target=server.serve_forever, args=[0.01])
        thread.start()
        try:
            yield f"127.0.0.1:{server.server_port}"
        finally:
            server.shutdown()
            thread.join()


@pytest.mark.parametrize("fault", ["hang", "close", "busy", "no_answer"])
def test_a_command_goes_on_after_a_slow_or_lost_answer(monkeypatch, fault):
    monkeypatch.setattr(client_module, "ANSWER_TIMEOUT", 1.0)

    @click.group()
    def main():
        pass

    @main.command()
    @api_option
    def work(api):
        click.echo(ApiClient(api).get("first"))
        click.echo(ApiClient(api).get("second"))

    with agent("its version", "one", fault, "two") as endpoint:
        result = CliRunner().invoke(main, ["work", "--api", endpoint])
    assert (result.exit_code, result.stdout) == (0, "one\ntwo\n")
    assert "Trying again" in result.stderr


def test_a_command_goes_on_after_a_restart_of_the_agent(clock):
    port = free_port()
    with with_retries(), ExitStack() as stack:
        with agent("one", port=port) as endpoint:
            client = ApiClient(endpoint)
            client.get("first")
        with pytest.raises(AgentError):  # a new client may only want to know whether an agent runs
            ApiClient(endpoint).get("status")
        clock.on_pause = lambda: stack.enter_context(agent("two", port=port))
        assert client.get("second") == "two"


def test_the_repetitions_end_also_if_they_are_nested(clock):
    with agent("busy") as endpoint, with_retries(), pytest.raises(InterruptionError, match="busy"):
        retry_read(ApiClient(endpoint).get, "status")
    assert clock.now == retries.RETRY_TIME


def test_a_command_that_keeps_trying_says_how_long_it_will(clock, capsys):
    with agent("busy") as endpoint, with_retries(), pytest.raises(InterruptionError):
        ApiClient(endpoint).get("status")
    seconds = [int(line.split()[-2]) for line in capsys.readouterr().err.splitlines()]
    assert seconds == [120, 104, 88, 72, 56, 40, 24, 8]


def test_an_agent_that_has_never_answered_the_command_is_reported_at_once(monkeypatch):
    monkeypatch.setattr(client_module, "ANSWER_TIMEOUT", 0.05)
    with agent("hang", "one") as endpoint, with_retries(), pytest.raises(HungAgentError):
        ApiClient(endpoint).get("status")


@pytest.mark.parametrize("refusal", ["refused", "engine"])
def test_a_refusal_is_not_repeated(refusal):
    with agent(refusal, "one") as endpoint, with_retries(), pytest.raises(ControlError, match=refusal):
        ApiClient(endpoint).get("status")


def test_a_post_is_repeated_only_if_the_caller_asks_for_that():
    with agent("one", "close", "close", "two") as endpoint, with_retries():
        client = ApiClient(endpoint)
        client.get("first")
        with pytest.raises(NoAnswerError):
            client.post({}, "change")
        assert retry_read(client.post, {}, "search") == "two"


def test_a_caller_can_do_without_repetitions():
    with agent("busy", "one") as endpoint, with_retries(), without_retries(), pytest.raises(InterruptionError):
        ApiClient(endpoint).get("status")
