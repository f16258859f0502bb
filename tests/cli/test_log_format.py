"""A peer's name cannot forge a line of the agent's log or send escape sequences to the terminal."""

import io
import logging

from kairos_app.cli.agent.log_format import OneLineFormatter

FORGED = "a\nE the cluster is lost\r\x1b[2J\u2028\udcff"


def test_control_characters_in_log_messages_and_tracebacks_are_escaped() -> None:
    stream, logger = io.StringIO(), logging.Logger("agent")
    handler = logging.StreamHandler(stream)
    handler.setFormatter(OneLineFormatter("%(levelname).1s %(message)s"))
    logger.addHandler(handler)
    logger.info("taking %s out of the cluster", FORGED)
    try:
        raise ValueError(FORGED)
    except ValueError:
        logger.exception("the controller failed")
    name, failure, *traceback = stream.getvalue().splitlines()
    assert name == r"I taking a\nE the cluster is lost\r\x1b[2J\u2028\udcff out of the cluster"
    assert failure == "E the controller failed"
    assert all(line.startswith("  ") for line in traceback)
    assert any("E the cluster is lost" in line for line in traceback)
