"""Finds the entries of `p2p.files` that k3s would overwrite, delete, ignore or fail to read. No I/O.

Source: k3s, pkg/deploy/stage.go, pkg/deploy/controller.go and pkg/agent/containerd/config.go.
"""

import re
from collections.abc import Iterator

import yaml

from kairos_core.config.error_messages import mark_of
from kairos_core.config.machine_files import KEY, MachineFile, last_by_path
from kairos_core.config.manifests import addon_of
from kairos_core.config.sections import CloudConfig
from kairos_core.yaml.parsers import yaml_events
from kairos_core.yaml.tree import YamlNode

_DATA = "/var/lib/rancher/k3s"
_SETTINGS = "/etc/rancher/k3s"
_MANIFESTS = "server/manifests"
_SUFFIXES = (".yaml", ".yml", ".json")

_PACKAGED = re.compile(
    r"(?P<name>ccm|coredns|gateway-api-crd|local-storage|rolebindings|runtimes|traefik)\.yaml"
    r"|metrics-server/(aggregated-metrics-reader|auth-delegator|auth-reader|metrics-apiservice"
    r"|metrics-server-deployment|metrics-server-service|resource-reader)\.yaml"
)
_OF_KUBE_VIP = ("kubevip.yaml", "kubevipmanifest.yaml")

_REGISTRIES = "has the settings of registries, which Kairos must check. Write them below k3s.registries"

_OF_K3S = {
    "/etc/rancher/node/password": "is the password with which k3s proves this node's name. Remove the entry",
    "/usr/local/bin/k3s": "is the program of k3s. To change it: kairos upgrade kubernetes",
}

_IN_SETTINGS = {
    "registries.yaml": _REGISTRIES,
    "k3s.yaml": "is the kubeconfig that k3s writes at each start. Choose another path",
    "k3s.env": "is written by Kairos. Put the variables into k3s.env in the cloud-config",
    "k3s-agent.env": "is written by Kairos. Put the variables into k3s-agent.env in the cloud-config",
}

_MISNAMED = {
    "registries.yml": "is not read by k3s. Write its settings below k3s.registries",
    "config.yml": "is not read by k3s. Write its settings as flags into k3s.args",
}

_GENERATED = {
    "agent/etc/containerd/config.toml": "Write the template config-v3.toml.tmpl beside it",
    "agent/etc/flannel/net-conf.json": "Choose another path, and name it with --flannel-conf",
    "agent/etc/kubelet.conf.d/00-k3s-defaults.conf": "Choose another name, such as 50-own.conf",
}


def flag_values(arguments: tuple[str, ...], name: str) -> list[str]:
    """Return the values that k3s' arguments give a flag, such as `disable`. A list with commas is split."""
    found = re.findall(rf"""(?<!\S)--?{name}[= ]+["']?([^\s"']+)""", " ".join(arguments))
    return [each for value in found for each in value.split(",")]


def k3s_file_mistakes(config: CloudConfig, root: YamlNode) -> Iterator[str]:
    """Yield a sentence for each file that cannot have its effect. It quotes no content, which may be a secret."""
    files = config.p2p.files if config.p2p and config.p2p.plugins.engine in (None, "k3s") else ()
    positions = {file.path: position for position, file in enumerate(files)}
    addons: dict[str, str] = {}
    for path, file in last_by_path(files).items():
        problem = _OF_K3S.get(path) or _problem(file, config)
        if (first := addons.setdefault(addon_of(path) or path, path)) != path and not problem:
            problem = f"and {first} would delete each other's objects. Give them names that differ before the first dot"
        if problem:
            yield f"{mark_of(root, (*KEY, positions[path], 'path'))}: p2p.files: {path} {problem}."


def _problem(file: MachineFile, config: CloudConfig) -> str:
    arguments = (*config.k3s.args, *config.k3s_agent.args)
    if file.path in flag_values(arguments, "private-registry"):
        return _REGISTRIES
    directory, _, name = file.path.rpartition("/")
    if directory == _SETTINGS:
        is_named = any(file.path in each for each in arguments)
        return _IN_SETTINGS.get(name) or ("" if is_named else _MISNAMED.get(name, ""))
    data = (_DATA, *flag_values(config.k3s.args, "(?:data-dir|d)"))[-1].rstrip("/")
    if file.path.startswith(f"{data}/{_MANIFESTS}/"):
        return _manifest_problem(file, file.path.removeprefix(f"{data}/{_MANIFESTS}/"), config)
    if file.path.startswith(f"{_DATA}/{_MANIFESTS}/"):
        return f"is not read by k3s, because k3s.args has another --data-dir. Move it below {data}/{_MANIFESTS}"
    if advice := _GENERATED.get(file.path.removeprefix(f"{data}/")):
        return f"is overwritten by k3s at each start. {advice}"
    return ""


def _manifest_problem(file: MachineFile, relative: str, config: CloudConfig) -> str:
    if packaged := _PACKAGED.fullmatch(relative):
        return f"is k3s' own file, so your copy would not last. {_instead_of(packaged['name'] or 'metrics-server')}"
    if config.kubevip.enabled and relative in _OF_KUBE_VIP:
        return "is written by Kairos for the elastic IP. Use kubevip.config or kubevip.manifest_url"
    *directories, name = relative.split("/")
    stem, _, suffix = name.rpartition(".")
    if suffix == "skip":
        return ""
    if name.startswith(".") or not name.lower().endswith(_SUFFIXES):
        return "is ignored by k3s. Give it a name that ends with .yaml, .yml or .json, and does not begin with a dot"
    parents = ["/".join(directories[: depth + 1]) for depth in range(len(directories))]
    for disabled in flag_values(config.k3s.args, "disable"):
        if disabled in (stem, *parents):
            return f"is deleted by k3s, because k3s.args has --disable={disabled}. Choose another name"
    return "" if suffix.lower() == "json" else _syntax_problem(file.text)


def _instead_of(component: str) -> str:
    if component in ("ccm", "rolebindings"):  # k3s needs them
        return "Choose another name"
    replacement = f"Choose another name, and add --disable={component} to k3s.args"
    if component == "traefik":
        return f"{replacement}. To change only its values, write a HelmChartConfig to traefik-config.yaml"
    return replacement


def _syntax_problem(text: str) -> str:
    try:
        for _ in yaml_events(text):
            pass
    except yaml.YAMLError as error:
        mark = getattr(error, "problem_mark", None)
        place = f"line {mark.line + 1} of its content" if mark else "its content"
        return f"is not valid YAML, so k3s would not deploy it. Correct {place}"
    return ""
