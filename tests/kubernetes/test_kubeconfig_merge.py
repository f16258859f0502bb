"""Merging a cluster into a user's kubeconfig keeps the other entries and detects name conflicts."""

from __future__ import annotations

import pytest
import yaml
from hypothesis import example, given
from hypothesis import strategies as st

from kairos_app.kubeconfig.merge import merge_kubeconfig
from kairos_core.errors import ConfigError, EngineError

OURS = """\
apiVersion: v1
clusters:
- cluster: {certificate-authority-data: T1VSUw==, server: 'https://10.1.0.7:6443'}
  name: kairos
contexts:
- context: {cluster: kairos, user: kairos}
  name: kairos
current-context: kairos
kind: Config
users:
- name: kairos
  user: {client-key-data: S0VZ}
"""
THEIRS = """\
apiVersion: v1
clusters:
- cluster: {certificate-authority-data: VEhFSVJT, server: 'https://work.example'}
  name: work
contexts:
- context: {cluster: work, namespace: shop, user: me}
  name: work
current-context: work
kind: Config
preferences: {colors: true}
users:
- name: me
  user: {token: secret-of-work}
"""


def names(text: str, section: str) -> list[str]:
    return [record["name"] for record in yaml.safe_load(text)[section]]


@pytest.mark.parametrize("nothing", ["", "\n", "apiVersion: v1\nkind: Config\nclusters: null\n"])
def test_merging_into_an_empty_file_gives_only_the_new_cluster(nothing: str) -> None:
    merged = yaml.safe_load(merge_kubeconfig(nothing, OURS, "edge"))
    assert merged["clusters"][0]["cluster"]["server"] == "https://10.1.0.7:6443"
    assert merged["users"] == [{"name": "edge", "user": {"client-key-data": "S0VZ"}}]
    assert merged["contexts"] == [{"name": "edge", "context": {"cluster": "edge", "user": "edge"}}]
    assert (merged["kind"], merged["current-context"]) == ("Config", "edge")


def test_existing_entries_are_kept_and_the_new_context_becomes_current() -> None:
    merged = yaml.safe_load(merge_kubeconfig(THEIRS, OURS, "kairos"))
    before = yaml.safe_load(THEIRS)
    for section in ("clusters", "users", "contexts"):
        assert merged[section][0] == before[section][0]
        assert len(merged[section]) == 2
    assert (merged["preferences"], merged["current-context"]) == ({"colors": True}, "kairos")


def test_merging_the_same_cluster_again_updates_its_address() -> None:
    once = merge_kubeconfig(THEIRS, OURS, "kairos")
    assert merge_kubeconfig(once, OURS, "kairos") == once
    moved = merge_kubeconfig(once, OURS.replace("10.1.0.7", "10.1.0.9"), "kairos")
    assert names(moved, "clusters") == ["work", "kairos"]
    assert "10.1.0.9" in moved
    assert "10.1.0.7" not in moved


def test_overwriting_another_cluster_of_the_same_name_requires_the_replace_option() -> None:
    with pytest.raises(ConfigError, match=r"another cluster called 'work'.*--context NAME.*--replace"):
        merge_kubeconfig(THEIRS, OURS, "work")
    assert names(merge_kubeconfig(THEIRS, OURS, "work", replace=True), "clusters") == ["work"]


@pytest.mark.parametrize(
    "text", ["[]", "kind: List", "kind: Config\nclusters: {a: b}", "a: b: c", "kind: Config\nusers: [1]"]
)
def test_merging_into_an_invalid_kubeconfig_is_an_error(text: str) -> None:
    with pytest.raises(ConfigError, match="the file to merge into is not a kubeconfig"):
        merge_kubeconfig(text, OURS, "kairos")


def test_an_invalid_kubeconfig_from_the_engine_is_an_engine_error() -> None:
    for text in ("nonsense", THEIRS.replace("kind: Config", "kind: Other"), "kind: Config\nclusters: []\n"):
        with pytest.raises(EngineError, match="the Kubernetes engine's output"):
            merge_kubeconfig(THEIRS, text, "kairos")


@example(name="\x85", replace=False)
@given(st.text(min_size=1).filter(lambda name: name not in ("work", "me")), st.booleans())
def test_merging_works_with_any_context_name(name: str, replace: bool) -> None:
    merged = yaml.safe_load(merge_kubeconfig(THEIRS, OURS, name, replace=replace))
    assert merged["current-context"] == name
    before = yaml.safe_load(THEIRS)
    for section in ("clusters", "users", "contexts"):
        assert [record for record in merged[section] if record["name"] != name] == before[section]


def test_a_merge_error_does_not_show_secrets_from_the_kubeconfig() -> None:
    broken = THEIRS + "  : - [\n"
    with pytest.raises(ConfigError) as caught:
        merge_kubeconfig(broken, OURS, "kairos")
    assert "secret-of-work" not in str(caught.value)


@pytest.mark.parametrize(
    "text",
    [
        THEIRS.replace("true", "True"),
        THEIRS.replace("kind: Config\n", ""),
        THEIRS.replace("\n", "\r\n"),
        f"---\n{THEIRS}---\n# the end\n",
        f"{THEIRS}- name: no-body\n- name: empty\n  user:\n",
        THEIRS.replace("user: {", "user: &me {") + "- {name: you, user: {<<: *me, as: 'true', as-uid: '0123'}}\n",
    ],
)
def test_other_entries_keep_their_meaning_in_any_spelling(text: str) -> None:
    before, merged = next(yaml.safe_load_all(text)), yaml.safe_load(merge_kubeconfig(text, OURS, "kairos"))
    for section in ("clusters", "users", "contexts"):
        merged[section].pop()
    assert merged == before | {"current-context": "kairos"}


@pytest.mark.parametrize(
    ("text", "message"),
    [
        (THEIRS.replace(": me", ": kairos"), "another user called 'kairos'"),
        (THEIRS.replace("name: work\ncurrent", "name: kairos\ncurrent"), "another context called 'kairos'"),
        (f"{THEIRS}---\n{THEIRS}", "second YAML document"),
        ("users: &a [*a]", "not a kubeconfig"),
    ],
)
def test_a_merge_that_would_lose_something_is_refused(text: str, message: str) -> None:
    with pytest.raises(ConfigError, match=message):
        merge_kubeconfig(text, OURS, "kairos")


def test_merging_again_keeps_the_namespace_that_the_user_chose() -> None:
    chosen = OURS.replace("user: kairos}", "user: kairos, namespace: shop}")
    assert yaml.safe_load(merge_kubeconfig(chosen, OURS, "kairos"))["contexts"] == yaml.safe_load(chosen)["contexts"]
