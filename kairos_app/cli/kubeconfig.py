"""`kairos get-kubeconfig`: prints the kubeconfig of the cluster, or merges it into kubectl's file."""

from __future__ import annotations

import os
import shlex
import shutil
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager, suppress
from functools import partial
from pathlib import Path
from typing import Any

import click

from kairos_app.api.client import ApiClient, NotFoundError
from kairos_app.api.client_errors import AgentError, LeftError
from kairos_app.api.clusters import ClusterNotice, known_clusters
from kairos_app.cli.examples import examples
from kairos_app.cli.options import api_option, checked_network, json_option, network_option
from kairos_app.cli.output import make_stdout_private, print_json
from kairos_app.cli.progress import Progress, duration_option, timeout_option
from kairos_app.kubeconfig.errors import NOT_SHARED_YET, UnusableFileError, error_code
from kairos_core.errors import ConfigError, ControlError
from kairos_core.system.files import is_present
from kairos_sdk.engine.distributions import K3S
from kairos_sdk.system.directories import home_directory
from kairos_sdk.system.variables import is_content
lazy from kairos_app.cli.kubectl.sudo_user import SudoUser
lazy from kairos_app.kubeconfig.merge import contexts_of, merge_kubeconfig, require_free_name
lazy from kairos_core.host.files import read_text_file, write_whole

__all__ = ["fetch_kubeconfig"]

_LOCAL_ONLY = (
    "This kubeconfig follows the live masters, and works on machines that run an agent or a bridge. "
    "For any other machine, add --direct."
)

_LOCAL_SERVER = "https://127.0.0.1:"

_K3S_KUBECONFIG = f"{K3S.settings}/k3s.yaml"

SHARE_TIMEOUT = 20.0
"""Seconds that a master may take to share the kubeconfig with a bridge that has just found the cluster."""

_MAX_FILE = 64 << 20
"""Bytes of a kubeconfig to merge into: ten thousand clusters with embedded certificates."""


_EXAMPLES = examples(
    {
        "kairos get-kubeconfig --merge --timeout 5m": "Set up kubectl as soon as a master is ready.",
        "kairos get-kubeconfig --user sam --role view > sam.yaml": "Give a colleague read-only access.",
    }
)


@click.command("get-kubeconfig", epilog=_EXAMPLES)
@api_option
@network_option
@click.option(
    "--direct", is_flag=True, help="Use a master or the elastic IP, for a machine without an agent or bridge."
)
@click.option("--merge", is_flag=True, help="Merge it into kubectl's config file instead of printing it.")
@click.option(
    "--file",
    type=click.Path(path_type=Path, dir_okay=False),
    help="With --merge: the file to merge into.  [default: the first of $KUBECONFIG, else ~/.kube/config]",
)
@click.option("--context", metavar="NAME", help="With --merge: the name for the context, cluster and user.")
@click.option("--replace", is_flag=True, help="With --merge: replace another cluster's entries of that name.")
@click.option("--switch-if-first", is_flag=True, hidden=True)  # for `kairos deploy`
@timeout_option(
    None, "How long to wait for the agent and a ready master.  [default: only for other sites]", parameter="wait"
)
@click.option("--user", metavar="NAME", help="Create a kubeconfig for a colleague, which `kairos access` can revoke.")
@click.option("--role", type=click.Choice(["view", "edit", "admin"]), help="With --user: the role.  [default: view]")
@duration_option("--ttl", help="With --user: how long the kubeconfig is valid.  [default: 30d]")
@click.option(
    "--namespace",
    "-n",
    "namespaces",
    metavar="NAME",
    multiple=True,
    help="With --user: limit the role to this namespace; repeatable.",
)
@click.option("--server", metavar="URL", help="With --user: the address at which the user reaches the API server.")
@json_option
def get_kubeconfig(  # noqa: PLR0913, PLR0917 - one parameter for each option
    api: str | None,
    network_id: str | None,
    merge: bool,
    file: Path | None,
    context: str | None,
    replace: bool,
    direct: bool = False,
    wait: float | None = None,
    as_json: bool = False,
    switch_if_first: bool = False,
    **user_options: Any,
) -> None:
    """Print the kubeconfig of the cluster."""
    if not merge and (file or context or replace):
        raise click.UsageError("--file, --context and --replace require --merge.")
    if user_options.get("user") is not None:
        if merge:
            raise click.UsageError("--merge cannot be used with --user. To save the kubeconfig, add: > FILE")
        _issue_for_user(api=api, network_id=network_id, wait=wait, as_json=as_json, **user_options)
        return
    if any(value not in (None, ()) for value in user_options.values()):
        raise click.UsageError("--role, --ttl, --namespace and --server require --user.")
    client = ApiClient(api)
    if not network_id:
        ClusterNotice.omit_warning()
    kubeconfig = fetch_kubeconfig(client, direct=direct, network_id=network_id, wait=wait, may_ask=True)
    is_local = f"server: {_LOCAL_SERVER}" in kubeconfig and not direct
    if is_local:
        click.echo(_LOCAL_ONLY, err=True)
    if merge:
        from kairos_app.cli.kubectl.exec_entry import with_exec_entry, with_users_exec_entry

        context = context or checked_network(client, None)
        if (user := SudoUser.find()) and not direct:
            kubeconfig = with_users_exec_entry(kubeconfig, client.status(), user)
        elif is_local:
            kubeconfig = with_exec_entry(kubeconfig, client.status())
        switch = not switch_if_first or _is_first_cluster(context)
        write = partial(merge_into, file or default_file(), kubeconfig, context, replace=replace, switch=switch)
        _merge(write, context, switch=switch, as_json=as_json)
        return
    make_stdout_private()
    if as_json:
        from kairos_core.yaml.parsers import load_yaml

        print_json(load_yaml(kubeconfig))
    else:
        click.echo(kubeconfig, nl=False)


def _is_first_cluster(context: str) -> bool:
    """Return True if kubectl uses this context or none, or if it is new and belongs to the user's only cluster."""
    current = ""
    names: list[str] = []
    for file in _named_files() or [default_file()]:
        with suppress(ConfigError):
            its_current, its_names = contexts_of(read_text_file(file.expanduser(), _MAX_FILE))
            current = current or its_current
            names += its_names
    return current in ("", context) or (context not in names and len(known_clusters()) <= 1)


def _merge(write: Callable[[], Path], context: str, *, switch: bool, as_json: bool) -> None:
    """Merge the kubeconfig, and say where. With `as_json`, also print the result or the error for programs."""
    try:
        target = write()
    except ConfigError as error:
        if as_json:
            print_json({"error": {"code": error_code(error), "message": str(error)}})
        raise
    if switch:
        click.echo(f"the kubeconfig was merged into {target}; kubectl uses the context {context!r} now", err=True)
    if not _named_files() and _is_kubectl_of_k3s():
        advice = f"export KUBECONFIG={shlex.quote(str(target))}"
        click.echo(f"This machine's kubectl is k3s, which reads that file only after: {advice}", err=True)
    if as_json:
        print_json({"file": str(target), "context": context, **({} if switch else {"is_current": False})})


def _is_kubectl_of_k3s() -> bool:
    """Return True if kubectl prefers k3s' own kubeconfig to ~/.kube/config. Source: k3s, pkg/kubectl/main.go."""
    kubectl = shutil.which("kubectl") or shutil.which("kubectl", path="/usr/local/bin")  # sudo may omit that
    return kubectl is not None and Path(kubectl).resolve().name == K3S.program and os.path.exists(_K3S_KUBECONFIG)


def _issue_for_user(**options: Any) -> None:
    """Let a plugin print a kubeconfig for a colleague."""
    from kairos_app.cli.plugins.plugin_commands import find_extensions
    from kairos_core.interfaces.extension import Extension, KubeconfigRequest

    if not (extensions := find_extensions(Extension.issue_kubeconfig)):
        raise ControlError("--user needs the built-in plugin `access`, which did not load. See: kairos plugins list")
    extensions[0].issue_kubeconfig(KubeconfigRequest(**options))


def fetch_kubeconfig(
    client: ApiClient,
    *,
    direct: bool = False,
    network_id: str | None = None,
    wait: float | None = None,
    may_ask: bool = False,
) -> str:
    """Return the admin kubeconfig from the agent. With `direct`, its server is never the local load balancer.

    Waits up to `wait` seconds for the agent and a ready master, and shows progress on standard error. Raises
    ControlError if there is no kubeconfig by then, or if the agent is in a network other than `network_id`.

    With `may_ask`, a worker asks the masters for it, unless the network has an operator key.

    The result has only a server's URL, the CA, a certificate and its key. Without these, raises EngineError.
    """
    from kairos_app.kubeconfig.rewrite import rebuild_kubeconfig

    query = {"direct": "true"} if direct else {}
    if may_ask:
        query["ask"] = "true"
    progress = None if wait is None else Progress(wait)
    while True:
        try:
            if network_id:
                checked_network(client, network_id)
            return rebuild_kubeconfig(_fetch(client, query, progress))
        except (AgentError, NotFoundError) as error:
            is_permanent = isinstance(error, LeftError) or isinstance(error.__cause__, PermissionError)
            if progress is None and NOT_SHARED_YET in str(error):
                progress = Progress(SHARE_TIMEOUT)
            if progress is None and isinstance(error, NotFoundError) and client.status().get("searching"):
                progress = Progress(SHARE_TIMEOUT if _wait_for_search(client) else 0.0)
                continue
            if progress is None or progress.is_over or is_permanent:
                raise
            progress.report(f"Waiting for the kubeconfig: {error}")
            progress.pause()


def _wait_for_search(client: ApiClient) -> bool:
    """Wait while the agent expects to reach a cluster at another site. Return True if it has found one meanwhile."""
    progress = Progress()  # the agent limits the time
    while (status := client.status())["searching"]:
        progress.report(f"Waiting for the cluster: {status['searching']}")
        progress.pause()
    return bool(status["cluster_id"])


def _fetch(client: ApiClient, query: Mapping[str, str], progress: Progress | None) -> str:
    """Fetch the kubeconfig from the agent. If the agent has none, ask the masters to share it. Raises ControlError."""
    try:
        return client.text("kubeconfig", query=query)
    except NotFoundError:
        from kairos_app.cli.kubectl.kubeconfig_grant import fetch_granted

        if _is_bridge_in_contact(client.status()):  # it may have reached the machines a moment ago
            client.catch_up()
            with suppress(NotFoundError):
                return client.text("kubeconfig", query=query)
        granted = fetch_granted(client, query, progress)
        if granted is None:
            raise
        return granted


def _is_bridge_in_contact(status: Mapping[str, Any]) -> bool:
    has_machine = any(each["alive"] and each["kind"] == "node" for each in status["machines"])
    return has_machine and status["me"]["kind"] == "operator"


def _named_files() -> list[Path]:
    names = os.environ.get("KUBECONFIG", "")
    if is_content(names):
        raise UnusableFileError("$KUBECONFIG has the content of a file. Set it to the name of a file instead.")
    return [Path(name) for name in names.split(os.pathsep) if name]


def default_file() -> Path:
    """Return the kubeconfig file that kubectl writes to: the first path in $KUBECONFIG, or else ~/.kube/config.

    Under sudo, the home directory is that of the user who has run it.
    """
    user = SudoUser.find()
    home = user.home if user else home_directory()
    return next(iter(_named_files()), None) or home / ".kube" / "config"


def kubectl_follows_masters(name: str) -> bool:
    """Return True if kubectl reaches the cluster of this name through the local load balancer, whoever is master."""
    from yaml import YAMLError

    from kairos_core.host.files import read_text_file
    from kairos_core.yaml.parsers import load_yaml

    try:
        clusters = load_yaml(read_text_file(default_file().expanduser(), _MAX_FILE))["clusters"]
        return any(each["name"] == name and each["cluster"]["server"].startswith(_LOCAL_SERVER) for each in clusters)
    except ConfigError, YAMLError, LookupError, TypeError, AttributeError:
        return False


def merge_into(file: Path, kubeconfig: str, name: str, *, replace: bool = False, switch: bool = True) -> Path:
    """Merge a kubeconfig into a file atomically. Return the path that was written, with symlinks resolved.

    The previous content is kept beside it. Raises ConfigError when the file cannot be read, written or merged into.
    """

    def read(path: Path) -> str:
        try:
            return read_text_file(path, _MAX_FILE) if is_present(path) else ""
        except ConfigError as error:
            raise UnusableFileError(f"{error} It was not changed.") from error

    target = file.expanduser().resolve()
    try:
        listed = [each.resolve() for each in _named_files() if os.access(each, os.R_OK)]
        if not replace and target in [each.resolve() for each in _named_files()]:
            # kubectl joins these files, and the first entry of a name hides the others.
            for other in set(listed) - {target}:
                require_free_name(read(other), kubeconfig, name)
        if is_present(target) and not target.is_file():
            raise UnusableFileError(f"{target} is not a regular file, and was not changed. Name another with --file.")
        target.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        with _locked(target):
            existing = read(target)
            status = target.stat() if is_present(target) else None
            merged = merge_kubeconfig(existing, kubeconfig, name, replace=replace, switch=switch)
            if existing and merged != existing:
                previous = target.with_name(f".{target.name}.before-kairos")
                write_whole(previous, target.read_bytes(), owner=status)
                click.echo(f"the previous kubeconfig was saved as {previous}", err=True)
            if status is None or merged != existing or status.st_mode & 0o077:
                write_whole(target, merged.encode(), owner=status)
        if user := SudoUser.find():
            user.hand_over(target)
    except OSError as error:
        raise UnusableFileError(
            f"cannot merge the kubeconfig into {target}: {error.strerror}. The file was not changed."
        ) from None
    return target


@contextmanager
def _locked(file: Path) -> Iterator[None]:
    """Lock a kubeconfig file as kubectl does (client-go, tools/clientcmd/config.go: lockFile). Raises ConfigError."""
    lock = file.with_name(f"{file.name}.lock")
    try:
        os.close(os.open(lock, os.O_CREAT | os.O_EXCL | os.O_WRONLY, 0o600))
    except FileExistsError:
        raise ConfigError(
            f"another process is changing {file}: {lock} exists. Try again, or delete the lock file if it is stale."
        ) from None
    try:
        yield
    finally:
        lock.unlink(missing_ok=True)
