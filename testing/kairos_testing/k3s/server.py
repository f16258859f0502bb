"""`k3s server`: starts a cluster or joins one, keeps its state, and serves it with TLS."""

from __future__ import annotations

import json
import re
import secrets
import shutil
import threading
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from functools import partial
from http import HTTPStatus
from pathlib import Path

from kairos_testing.k3s import objects, running_version, version_with_commit
from kairos_testing.k3s.access import Access, JoinRefusal, Unreachable
from kairos_testing.k3s.agent import BEAT, join_token
from kairos_testing.k3s.api import UNHEALTHY, Api, ErrorAnswer
from kairos_testing.k3s.authority import is_current, issue, new_authority
from kairos_testing.k3s.containerd import write_containerd_config
from kairos_testing.k3s.critical import critical_settings, mismatches
from kairos_testing.k3s.datastore import RESET_FLAG, STARTING_ETCD, TOMBSTONE, check_not_newer
from kairos_testing.k3s.deploy import Deployer, write_charts, write_manifests
from kairos_testing.k3s.encryption import enable_encryption, ensure_encryption_key, read_encryption_files, rotate_keys
from kairos_testing.k3s.etcd import EtcdPort, client_address, member_name, peer_url
from kairos_testing.k3s.flags import Options
from kairos_testing.k3s.flannel import Flannel
from kairos_testing.k3s.identity import KubeletIdentity, issue_identity
from kairos_testing.k3s.kubeconfig import format_kubeconfig
from kairos_testing.k3s.listener import listen
from kairos_testing.k3s.log import Fatal, Shutdown, log, log_kubelet_start, log_server_start
from kairos_testing.k3s.network import bracketed, check_network, server_loopback, write_flannel_settings
from kairos_testing.k3s.node import (
    Places,
    heartbeat_of,
    notify_systemd,
    serve_kubelet_health,
    wait_for_start_time,
)
from kairos_testing.k3s.pair import Pair, authority_hash, write_private
from kairos_testing.k3s.requirements import check_cgroups, check_etcd_step, format_passwords, reconcile_passwords
from kairos_testing.k3s.server_options import agent_password, check, grace_of, kind_of, open_store, roles_of
from kairos_testing.k3s.snapshots import save_snapshot

_BOOTSTRAP_TOKEN = re.compile(r"[a-z0-9]{6}\.[a-z0-9]{16}")
_PREPARING = "Error: preparing server: "
_BOOTSTRAPPING = f"{_PREPARING}failed to bootstrap cluster data: "
_CHECKING = f"{_BOOTSTRAPPING}failed to check if bootstrap data has been initialized: "
_JOINING = "etcd cluster join failed: "
NEWS_PAUSE = 0.3
"""Seconds between syncs with the other servers."""

JOINED_AGAIN = 0.3
"""Seconds until a server that etcd did not add tries again."""


class Server:
    """One fake k3s server process."""

    MEMBERS_ARE_NODES = True
    """Whether deleting a node removes its etcd member, as in k3s. The server rejoins at its next start."""

    HAS_ADD_ONS = True
    """Whether a start writes the manifests and charts of k3s."""

    HAS_PASSWORD_FILE = True
    """Whether the server keeps `cred/passwd`, and compares it with the datastore."""

    HAS_LOG_OF_K3S = True
    """Whether a start logs the harmless errors of k3s."""

    HAS_ETCD_PORT = True
    """Whether a server with etcd answers etcd's clients."""

    KEEPS_CERTIFICATES = True
    """Whether a start replaces only the certificates that expire soon, as in k3s."""

    def __init__(self, options: Options, environment: Mapping[str, str]) -> None:
        """Check the options and open the state. Raises Fatal."""
        self._options = options
        self._places = Places.of(options, environment)
        self._directory = self._places.data / "server"
        self._tls = self._directory / "tls"
        check(options, self._directory)
        log("info", f"Starting k3s {version_with_commit()}")
        self._directory.mkdir(mode=0o700, parents=True, exist_ok=True)
        self._store = open_store(options, self._directory)
        self._kind = kind_of(options, self._directory)
        if self._store.kind == "etcd":
            check_etcd_step(self._store.version, is_restore=bool(options.value("cluster-reset-restore-path")))
        if not options.is_set("disable-agent") and not options.is_set("cluster-reset"):
            check_cgroups(options, self._places.root)
            check_network(options)
        self._me = heartbeat_of(options, self._places, roles_of(self._kind))
        self._flannel = Flannel.asked_for(options, environment, self._places.root, self._me.ip)
        self._password = ""
        self._port = int(options.value("https-listen-port", "6443"))

    def run(self, stop: threading.Event) -> None:
        """Run the server until `stop` is set. Raises Fatal."""
        wait_for_start_time(self._places, stop)
        if stop.is_set():
            return
        if self._options.is_set("cluster-reset"):
            self._reset()
            return
        if self._is_removed():
            self._close_etcd(stop)
            return
        self._password = self._enter_cluster()
        self._issue_certificates()
        passwords = self._password, agent_password(self._options) or self._password
        api = Api(self._store, self._me.name, passwords, grace=grace_of(self._options))
        api.members_are_nodes = self.MEMBERS_ARE_NODES
        api.rotate = self._rotate
        api.rotate_keys = partial(rotate_keys, self._options, self._directory, self._store)
        api.enable_encryption = partial(enable_encryption, self._directory, self._store)
        api.save_snapshot = partial(save_snapshot, self._options, self._directory, self._me.name)
        api.port = self._port
        api.critical = critical_settings(self._options)
        api.has_custom_cni = self._options.value("flannel-backend") == "none"
        listener = listen(self._options.value("bind-address"), self._port, api, self._tls)
        threading.Thread(target=listener.serve_forever, daemon=True).start()
        self._open_etcd_port(api)
        if self.HAS_LOG_OF_K3S:
            log_server_start()
        api.is_member = False
        api.is_member = self._become_member(stop)
        if not api.is_member:
            self._wait_for_membership(stop)
        elif self._kind == "etcd":
            threading.Thread(target=self._replicate, args=(api, stop), daemon=True).start()
        if api.is_member:
            self._write_credentials()
            disabled = self._options.values("disable")
            if self.HAS_ADD_ONS:
                write_charts(self._directory / "static")
                write_manifests(self._directory / "manifests", disabled)
            deployer = Deployer(self._store, self._directory / "manifests", disabled)
            threading.Thread(target=deployer.run, args=(stop,), daemon=True).start()
            self._be_node(api, stop)
        listener.shutdown()

    def _enter_cluster(self) -> str:
        """Create a cluster, resume the one saved on disk, or join one. Return the server password."""
        if self._store.kind == "sqlite" and self._kind == "etcd":  # a conversion starts a new etcd, on any machine
            self._store.reset_members(self._me.name, self._url)
        token = join_token(self._options) or _saved_token(self._directory)
        if self._store.is_new and self._options.value("server") and self._kind == "etcd":
            self._fetch_state(join_token(self._options))
        password = token.rpartition(":")[2] if token.startswith("K10") else token
        password = password or secrets.token_hex(16)
        is_new = self._store.is_new
        fresh = self._authorities() if is_new else {}
        kept = self._store.initialise(self._kind, password, fresh)
        objects.answer(self._store, "GET", "/api/v1/namespaces", {})  # creates the built-in namespaces
        self._reconcile_files(kept, is_new=is_new)
        found = authority_hash(kept["server-ca.crt"])
        if token.startswith("K10") and token[3:67] != found:
            mismatch = f"{token[3:67]} != {found}"
            raise Fatal(f"{_PREPARING}token CA hash does not match the Cluster CA certificate hash: {mismatch}")
        external = self._options.values("node-external-ip")
        self._store.serve(running_version(), self._options.value("advertise-address") or (*external, self._me.ip)[0])
        return password

    def _reconcile_files(self, authorities: Mapping[str, str], *, is_new: bool) -> None:
        """Write the datastore's files to the disk. An encryption key that comes later stays on this server's disk."""
        if is_new:
            ensure_encryption_key(self._options, self._directory)
        stored = self._store.credentials(read_encryption_files(self._directory) if is_new else {})
        files = {self._tls / name: text for name, text in authorities.items()}
        keys = {self._directory / name: text for name, text in stored.items()}
        if self.HAS_PASSWORD_FILE:
            passwd = self._directory / "cred/passwd"
            wanted = format_passwords(agent_password(self._options))
            passwords, stored_at = self._store.passwords(wanted)
            if self._options.is_set("cluster-reset"):  # the datastore wins
                write_private(passwd, wanted)
            else:
                check_not_newer(files, stored_at)
                check_not_newer(keys, self._store.credentials_at or stored_at)
                reconcile_passwords(passwd, passwords, stored_at, wanted)
        for file, text in (files | keys).items():
            write_private(file, text)
        ensure_encryption_key(self._options, self._directory)

    def _fetch_state(self, token: str) -> None:
        if not token:
            raise Fatal(f"{_CHECKING}token is required to join a cluster")
        try:
            access = Access.validated(self._options.value("server"), token, "server")
        except (JoinRefusal, Unreachable) as error:
            raise Fatal(f"{_CHECKING}failed to validate token: {error}") from None
        log("info", "Managed etcd cluster not yet initialized")
        try:
            self._compare(json.loads(access.ask("GET", "/v1-k3s/config")))
            state = json.loads(access.ask("GET", "/v1-k3s/server-bootstrap"))
        except (JoinRefusal, Unreachable) as error:
            raise Fatal(f"{_BOOTSTRAPPING}{error}") from None
        if state["kind"] != "etcd":
            raise Fatal(f"{_BOOTSTRAPPING}etcd disabled")
        if "url" in state["members"].get(self._me.name, {}):  # its data is gone, but its old member is still there
            raise Shutdown(f"{_JOINING}duplicate node name found, please use a unique name for this node")
        self._store.merge(state)

    def _compare(self, theirs: Mapping[str, str]) -> None:
        """Raise Fatal if a setting that all k3s servers must share differs from the cluster's value."""
        differing = mismatches(critical_settings(self._options), theirs)
        for name in differing:
            log("warning", f"critical configuration mismatched: {name}")
        if differing:
            reason = "critical configuration value mismatch between servers"
            raise Fatal(f"{_BOOTSTRAPPING}failed to validate server configuration: {reason}")

    def _issue_certificates(self) -> None:
        options = self._options
        fixed = ["127.0.0.1", "::1", "localhost", "10.43.0.1", "kubernetes", "kubernetes.default"]
        given = [*options.values("tls-san"), *options.values("node-ip"), *options.values("node-external-ip")]
        sans = [*fixed, self._me.name, self._me.ip, *given, options.value("advertise-address")]
        self._certify("serving-kube-apiserver", "server-ca", ("k3s", "k3s"), [san for san in sans if san])
        self._certify("client-admin", "client-ca", ("system:admin", "system:masters"))

    def _open_etcd_port(self, api: Api) -> None:
        """Issue etcd's certificates, and answer its clients. Unlike in k3s, each server has its own CA for them."""
        address = client_address(self._options)
        if not (self.HAS_ETCD_PORT and self._kind == "etcd" and address):
            return
        if not (self._tls / "etcd/server-ca.crt").exists():
            new_authority("etcd").save(self._tls / "etcd", "server-ca")
        self._certify("etcd/server-client", "etcd/server-ca", ("etcd-server", "k3s"), ["127.0.0.1", "::1"])
        self._certify("etcd/client", "etcd/server-ca", ("etcd-client", "k3s"))
        EtcdPort(api, self._directory).start(*address)

    def _certify(self, file: str, issuer: str, subject: tuple[str, str], sans: Sequence[str] = ()) -> None:
        """Issue a certificate, unless its file has one that k3s would keep."""
        authority = Pair.load(self._tls, issuer)
        with suppress(FileNotFoundError):
            if self.KEEPS_CERTIFICATES and is_current(Pair.load(self._tls, file), authority, sans):
                return
        (self._tls / f"{file}.crt").unlink(missing_ok=True)  # a power cut must not leave it next to a new key
        issue(authority, *subject, sans).save(self._tls, file)

    @property
    def _url(self) -> str:
        host = self._options.value("advertise-address") or self._me.ip
        return f"https://{bracketed(host)}:{self._port}"

    @property
    def _loopback(self) -> str:
        """The host address that this machine uses to reach its own API server."""
        bound = self._options.value("bind-address")
        return bracketed(bound if bound not in ("", "0.0.0.0", "::") else server_loopback(self._options))

    def _become_member(self, stop: threading.Event) -> bool:
        """Add this server to the etcd member list, both locally and on the server being joined. Return True on success.

        As in k3s (pkg/etcd/etcd.go), an existing etcd member keeps its old address (Test), and a joining one waits
        while another member is unreachable (Start). Raises Fatal.
        """
        url = self._url
        listed = self._store.members().get(self._me.name)
        if listed is not None and self._kind == "etcd" and peer_url(listed) != peer_url(url):
            return False
        if listed == url:
            return True
        if self._kind == "sqlite":  # after a restore, the data names the previous server
            self._store.reset_members(self._me.name, url)
        if self._kind == "etcd" and self._options.value("server") and not self._is_taken_in(url, stop):
            return False
        self._store.add_member(self._me.name, url)
        return True

    def _is_taken_in(self, url: str, stop: threading.Event) -> bool:
        """Ask an existing server to add this one to etcd. Retry until it succeeds or `stop` is set. Raises Fatal."""
        access = self._access(self._options.value("server"))
        member = {"name": self._me.name, "url": url}
        while not stop.is_set():
            try:
                self._store.merge(json.loads(access.ask("POST", "/v1-k3s/member", member)))
            except (JoinRefusal, Unreachable) as error:
                if UNHEALTHY not in str(error):
                    raise Shutdown(f"{_JOINING}{error}") from None
                log("info", f"Waiting for other members to finish joining etcd cluster: {UNHEALTHY}")
                stop.wait(JOINED_AGAIN)
            else:
                self._announce(member)
                return True
        return False

    def _announce(self, member: Mapping[str, str]) -> None:
        """Tell all servers of a new member. etcd commits that first, so it survives the server that was asked."""
        for name, url in self._store.members().items():
            if name != member["name"]:
                with suppress(JoinRefusal, Unreachable):  # it learns of the member from the others
                    self._access(url).ask("POST", "/v1-k3s/member", member)

    def _wait_for_membership(self, stop: threading.Event) -> None:
        """Keep logging that etcd has a different address for this server, until `stop` is set.

        The real k3s never updates that address either.
        """
        found = " ".join(_member(name, url) for name, url in sorted(self._store.members().items()))
        while not stop.is_set():
            log(
                "info",
                "Failed to test etcd connection: this server is not a member of the etcd cluster. "
                f"Found [{found}], expect: {_member(self._me.name, self._url)}",
            )
            stop.wait(BEAT)

    def _reset(self) -> None:
        """Make this server the only member of its etcd, at its present address. Raises Fatal."""
        flag = self._directory / RESET_FLAG
        if self._kind != "etcd" or self._store.is_new:
            raise Fatal("the fake k3s cannot reset a datastore other than etcd")
        if flag.exists():
            raise Fatal(
                f"{STARTING_ETCD}Managed etcd cluster membership was previously reset, please "
                "remove the cluster-reset flag and start k3s normally. If you need to perform another cluster reset, "
                f"you must first manually delete the file at {flag}"
            )
        self._store.reset_members(self._me.name, self._url)  # first: the snapshot may list this name as removed
        write_private(flag, "")
        self._password = self._enter_cluster()
        self._issue_certificates()
        self._write_credentials()
        backup = self._directory / f"tls-{int(time.time())}"
        log("info", f"Cluster reset: backing up certificates directory to {backup}")
        shutil.copytree(self._tls, backup, dirs_exist_ok=True)
        log(
            "error",
            'Shutdown request received: "Managed etcd cluster membership has been reset, restart without '
            "--cluster-reset flag now. Backup and delete ${datadir}/server/db on each peer etcd server and rejoin the "
            'nodes"',
        )

    def _rotate(self, new: str) -> None:
        """Rotate the token. The new token is saved now, and takes effect at the next start. Raises ErrorAnswer."""
        new = new or secrets.token_hex(16)
        try:
            if _BOOTSTRAP_TOKEN.fullmatch(new):
                full = "K10<CA-HASH>::<USERNAME>:<PASSWORD>"
                raise ValueError(f"failed to normalize server token; must be in format {full} or <PASSWORD>")
            # Same order as k3s: if the second step fails, the token file is already wrong.
            self._write_token(new)
            self._store.rotate(self._password, new)
        except ValueError as error:
            log("error", f"token error ID 1: {error}")
            reason = "Internal error occurred: token error ID 1"
            raise ErrorAnswer.with_status(HTTPStatus.INTERNAL_SERVER_ERROR, reason) from None

    def _is_removed(self) -> bool:
        is_converting = self._store.kind == "sqlite"
        return self._kind == "etcd" and not is_converting and self._store.was_removed(self._me.name)

    def _close_etcd(self, stop: threading.Event) -> None:
        """Leave a tombstone file, and go on without etcd until `stop` is set. k0s exits instead. Raises Fatal.

        k3s exits only if it loses the lease of a controller that it leads. No server of the fake leads one.
        """
        if not self.MEMBERS_ARE_NODES:
            raise Shutdown("this member has been removed from etcd")
        write_private(self._directory / TOMBSTONE, "")
        log("info", "This node has been removed from the cluster - please restart k3s to rejoin the cluster")
        stop.wait()

    def _authorities(self) -> dict[str, str]:
        """Return the CAs for a new cluster. Reuse any CAs on disk (they outlive the datastore), or create new ones."""
        fresh = _new_authorities()
        return {name: file.read_text() for name in fresh if (file := self._tls / name).exists()} or fresh

    def _access(self, url: str) -> Access:
        # etcd members authenticate each other with certificates, not with the token.
        return Access(url, self._store.certificate(""), "member", (self._tls / "server-ca.crt").read_text())

    def _replicate(self, api: Api, stop: threading.Event) -> None:
        """Sync with every other server, one thread per server, since an unreachable server blocks for seconds."""
        followed = {self._me.name}
        for _ in _times(stop):
            for name in self._store.members().keys() - followed:
                followed.add(name)
                threading.Thread(target=self._follow, args=(name, api, stop), daemon=True).start()

    def _follow(self, name: str, api: Api, stop: threading.Event) -> None:
        """Copy another server's state repeatedly, and record when it answers."""
        access: Access | None = None
        revision = ""
        for _ in _times(stop):
            url = self._store.members().get(name)
            if url is None:
                continue
            access = access if access and access.url == url else self._access(url)
            access.is_frequent = True
            try:
                revision = self._store.take_news(access.ask("GET", f"/v1-k3s/news/{revision}"))
            except JoinRefusal, Unreachable:
                continue
            api.heard[name] = time.monotonic()

    def _write_credentials(self) -> None:
        """Write the join token and the administrator's kubeconfig where k3s writes them."""
        authority = (self._tls / "server-ca.crt").read_text()
        self._write_token(self._password)
        link = self._directory / "node-token"  # a link in k3s too
        link.unlink(missing_ok=True)
        link.symlink_to(self._directory / "token")
        self._write_agent_token(authority)
        administrator = Pair.load(self._tls, "client-admin")
        text = format_kubeconfig(f"https://{self._loopback}:{self._port}", authority, administrator)
        file = Path(self._options.value("write-kubeconfig") or self._places.kubeconfig)
        write_private(file, text, int(self._options.value("write-kubeconfig-mode", "600"), 8))

    def _write_agent_token(self, authority: str) -> None:
        """Write the agent token file. If there is no separate agent token, link the file to the server token."""
        file = self._directory / "agent-token"
        password = agent_password(self._options)
        file.unlink(missing_ok=True)
        if password:
            write_private(file, f"K10{authority_hash(authority)}::node:{password}\n")
        else:
            file.symlink_to(self._directory / "token")

    def _write_token(self, password: str) -> None:
        authority = (self._tls / "server-ca.crt").read_text()
        write_private(self._directory / "token", f"K10{authority_hash(authority)}::server:{password}\n")

    def _be_node(self, api: Api, stop: threading.Event) -> None:
        """Run the k3s agent that is built into every server, unless it is disabled."""
        is_node = not self._options.is_set("disable-agent")
        flannel = self._flannel
        if is_node:
            self._beat(is_first=True)
            (self._directory / RESET_FLAG).unlink(missing_ok=True)
            write_containerd_config(self._options, self._places)
            write_flannel_settings(self._options, self._places.data)
            authority = (self._tls / "server-ca.crt").read_text()
            client = issue_identity(self._store.client_authority(), self._me.name)
            KubeletIdentity(self._places.data).save(f"https://{self._loopback}:{self._port}", authority, client)
            if self.HAS_LOG_OF_K3S:
                log_kubelet_start(self._me.name)
            serve_kubelet_health(self._options)
            if flannel is not None:
                flannel.start()
        log("info", "k3s is up and running")
        notify_systemd()
        while not stop.wait(BEAT):
            if self._is_removed():
                api.is_member = False
                self._close_etcd(stop)
                return
            if is_node:
                self._beat()
            if is_node and flannel is not None:
                flannel.follow(api.addresses())

    def _beat(self, *, is_first: bool = False) -> None:
        self._store.beat(self._me, is_first=is_first, is_local=True)


def _times(stop: threading.Event) -> Iterator[None]:
    """Yield immediately and then once per sync interval, until `stop` is set."""
    pause = 0.0
    while not stop.wait(pause):
        yield
        pause = NEWS_PAUSE


def _new_authorities() -> dict[str, str]:
    files: dict[str, str] = {}
    for kind in ("server", "client"):
        pair = new_authority(kind)
        files |= {f"{kind}-ca.crt": pair.certificate, f"{kind}-ca.key": pair.key}
    return files


def _saved_token(directory: Path) -> str:
    file = directory / "token"
    return file.read_text().strip() if file.exists() else ""


def _member(name: str, url: str) -> str:
    """Return an etcd member as k3s shows it."""
    return f"{member_name(name)}={peer_url(url)}"
