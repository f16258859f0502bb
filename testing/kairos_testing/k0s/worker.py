"""The fake `k0s worker` command: it joins the cluster once with a token, and then sends heartbeats."""

from __future__ import annotations

import json
import os
import sys
import threading
import time

from kairos_testing.k0s.controller import cluster_state, inner_arguments, is_load_balanced, token_text
from kairos_testing.k0s.flags import K0sOptions
from kairos_testing.k0s.kubelet import save_kubelet_config, save_profile, share_node_password
from kairos_testing.k0s.places import K0sPlaces, Refused
from kairos_testing.k0s.tokens import K0sToken, open_token
from kairos_testing.k3s.access import Access, JoinRefusal, Unreachable
from kairos_testing.k3s.agent import BEAT, join, keep_alive
from kairos_testing.k3s.flags import Options
from kairos_testing.k3s.log import log
from kairos_testing.k3s.node import Places, heartbeat_of, serve_kubelet_health
from kairos_testing.k3s.pair import write_private


def run_worker(options: K0sOptions, stop: threading.Event) -> None:
    """Run the fake k0s worker until `stop` is set. Raises Refused."""
    places = K0sPlaces.of(options)
    kept = places.inside / "joined-token"
    has_joined = kept.exists() and (places.data / "kubelet.conf").exists()  # it then ignores a new token
    text = kept.read_text() if has_joined else token_text(options, places)
    if not text:
        raise Refused("neither regular nor bootstrap kubeconfig files exist and no join token given")
    token = open_token(text, "worker")
    if not has_joined:
        _bootstrap(token, stop)
    share_node_password(places)
    inner = Options("agent", [f"--data-dir={places.inside}", *inner_arguments(options)], {})
    heartbeat = heartbeat_of(inner, Places.of(inner, {"KAIROS_STAND_IN_ROOT": str(places.inside)}), ())
    access = join(token.server, token.secret, heartbeat, stop)
    if access is None or (client := access.client) is None:
        return
    try:
        state = Access.validated(token.server, token.secret, "server").ask("GET", "/v1-k3s/state")
    except (JoinRefusal, Unreachable) as error:
        raise Refused(f"failed to load the worker profile: {error}") from None
    is_balanced = is_load_balanced(json.loads(state))
    save_profile(places, is_balanced=is_balanced)

    def balance(server: str) -> None:
        """Point the kubelet's kubeconfig to a live API server. Real k0s uses a local Envoy proxy for this."""
        if is_balanced:
            save_kubelet_config(places, places.run / "nllb/kubeconfig.yaml", server, token.authority, client)

    write_private(kept, text)
    save_kubelet_config(places, places.data / "kubelet.conf", token.server, token.authority, client)
    balance(token.server)
    log("info", "Successfully bootstrapped client configuration")
    serve_kubelet_health(inner)
    keep_alive(access, heartbeat, stop, balance)


def _bootstrap(token: K0sToken, stop: threading.Event) -> None:
    """Return once the token is accepted. As in k0s, the worker retries a rejected token."""
    while not stop.is_set():
        try:
            cluster_state(token)
        except (Refused, Unreachable) as error:
            head = f"I{time.strftime('%m%d %H:%M:%S')}.000000 {os.getpid():7} bootstrap.go:296]"
            print(f'{head} "Failed to connect to apiserver" err={json.dumps(str(error))}', file=sys.stderr, flush=True)
            stop.wait(BEAT)
        else:
            return
