"""Patterns for k0s' log: the line format, and the permanent errors that a retry does not fix. No I/O."""

from __future__ import annotations

import re
from types import MappingProxyType

from kairos_sdk.service.log_parser import LogParser

_BAD_CONFIG = "k0s.yaml is invalid: check k0s.config"

JOURNAL = LogParser(
    program="k0s",
    start=re.compile(r"^Started .*run by Kairos"),  # systemd's message: k0s has none of its own
    lines=MappingProxyType(
        {
            "fatal": re.compile(r"^Error: (.*)$"),  # the last line of spf13/cobra
            # A worker whose token is rejected keeps running, and logs only this, at level info.
            "error": re.compile(r'^I\d{4} [^\]]*\] ("Failed to connect to apiserver".*)$'),
        }
    ),
    is_up=re.compile(r"^Successfully bootstrapped client configuration"),
    noise=re.compile(r"^failed to start subhandlers|^Lost the controller lease|^Failed to watch worker profiles"),
    # k0s copies the output of etcd and Kubernetes into its log. These errors are about our token only during a join.
    foreign=re.compile(
        r"^(?!failed to join controller|Failed to connect to apiserver|failed to bootstrap kubelet)"
        r".*(?:unknown authority|provide credentials)"
    ),
    # The messages of k0s 1.34.
    hopeless=MappingProxyType(
        {
            "provide credentials": "the join token is not valid: it was invalidated, or has expired",
            "certificate signed by unknown authority": "the join token belongs to another cluster than this server",
            "wrong token type": "the join token is one for the other role (controller or worker)",
            "failed to decode join token": "the join token is damaged",
            "failed to decode token": "the join token is damaged",
            "unknown flag: ": "k0s rejects one of the configured arguments",
            "invalid node config": _BAD_CONFIG,
            "failed to load node config": _BAD_CONFIG,
            "pre-flight checks failed": "this machine lacks what k0s needs: run k0s sysinfo",
        }
    ),
    join_token=re.compile(r"\bH4sI[A-Za-z0-9+/=]{16,}|\b[a-z0-9]{6}\.[a-z0-9]{16}\b"),
)
