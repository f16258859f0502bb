"""An entry of `k3s.registries` that k3s cannot use stays accepted, with a warning that says what works."""

import json
from base64 import b64encode

import pytest
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec
from kairos_engine_k3s import ServerSettings

from kairos_app.doctor.partial_config import read_partial_config
from kairos_core.config import parse_config
from kairos_testing.private_ca import PrivateCa

PEM = PrivateCa.create("Company").pem
LOGIN = {"auth": {"username": "ann", "password": "hunter2"}}
MIRROR = "mirror.example:5000"


def private_key(form=serialization.PrivateFormat.PKCS8, passphrase=b""):
    encryption = serialization.BestAvailableEncryption(passphrase) if passphrase else serialization.NoEncryption()
    return ec.generate_private_key(ec.SECP256R1()).private_bytes(serialization.Encoding.PEM, form, encryption).decode()


def mirror(*endpoints, name="docker.io", **more):
    return {"mirrors": {name: {"endpoint": endpoints, **more}}}


def access(name=MIRROR, **keys):
    return {"configs": {name: keys}}


def warnings_of(registries, arguments=()):
    text = json.dumps({"k3s": {"enabled": True, "args": arguments, "registries": registries}})
    return parse_config([("file", text)], {"k3s": ServerSettings}).warnings


MISTAKES = {
    "a path as the key": (access(tls={"cert": PEM, "key": "/etc/hunter2.key"}), "give a path to key_file"),
    "a key on one line": (access(tls={"cert": PEM, "key": private_key().replace("\n", " ")}), "below `key: |`"),
    "a certificate as the key": (access(tls={"cert": PEM, "key": PEM}), "not the text of a private key"),
    "a key with a passphrase": (access(tls={"cert": PEM, "key": private_key(passphrase=b"a")}), "passphrase"),
    "text as a file": (access(tls={"ca_file": PEM}), "below `ca: |`"),
    "a key's text as a file": (access(tls={"cert": PEM, "key_file": private_key()}), "below `key: |`"),
    "a file in a home": (access(tls={"ca_file": "~/ca.pem"}), "not an absolute path"),
    "no password": (access(auth={"username": "ann", "password": None}), "no password"),
    "no username": (access(auth={"password": "hunter2"}), "no username"),
    "a login without base64": (access(auth={"auth": "ann:hunter2"}), "Set username and password"),
    "a project in a name": (access("harbor.example/team", **LOGIN), "without a path"),
    "a login in a name": (access("ann:hunter2@harbor.example"), "one host"),
    "a wildcard domain": (mirror(MIRROR, name="*.example"), "matches no registry"),
    "the hub's old name": (access("index.docker.io", **LOGIN), "Write registry-1.docker.io"),
    "the hub's site": (mirror(MIRROR, name="hub.docker.com"), "Write docker.io"),
    "a login for the mirrored registry": (mirror(MIRROR) | access("docker.io", **LOGIN), f"rename it to {MIRROR}"),
    "a login without the port": (mirror(MIRROR) | access("mirror.example", **LOGIN), f"rename it to {MIRROR}"),
    "two endpoints in one": (mirror("https://a.example,https://b.example"), "one in each item"),
    "another scheme": (mirror("docker://a.example"), "is not one URL"),
    "a project without v2": (mirror("https://harbor.example/hub"), "/v2/PROJECT"),
    "a rewrite alone": (mirror(rewrite={"(.*)": "hub/$1"}), "without an endpoint"),
    "a rewrite for sed": (mirror(MIRROR, rewrite={"(.*)": r"hub/\1"}), "Write $1"),
}

RIGHT = {
    "the manual's": mirror(f"https://{MIRROR}") | access(**LOGIN, tls={"ca": PEM}),
    "endpoints": mirror("a.example", "http://192.0.2.1:5000/", "https://[fd00::1]:5000/v2", "https://a.example/v2/hub"),
    "a rewrite": mirror(MIRROR, rewrite={"^rancher/(.*)": "hub/$1"}),
    "all registries": mirror(MIRROR, name="*") | access("*", tls={"insecure_skip_verify": True}),
    "a registry without TLS": mirror(f"http://{MIRROR}", name=MIRROR) | access(**LOGIN),
    "the hub itself": mirror("https://registry-1.docker.io") | access("docker.io", **LOGIN),
    "the hub and an open mirror": mirror(MIRROR) | {"configs": {"docker.io": LOGIN, MIRROR: {}}},
    "a login in base64": access(auth={"auth": b64encode(b"ann:hunter2").decode()}),
    "a token": access(auth={"identity_token": "hunter2"}),
    "a key": access(tls={"cert": PEM, "key": private_key()}),
    "an EC key": access(tls={"cert": PEM, "key": private_key(serialization.PrivateFormat.TraditionalOpenSSL)}),
    "files": access(tls={"ca_file": "/ca.pem", "cert_file": "/a.pem", "key_file": "/a.key"}),
}


@pytest.mark.parametrize("name", MISTAKES)
def test_a_mistake_gives_one_warning_without_a_secret(name):
    registries, advice = MISTAKES[name]
    [warning] = warnings_of(registries)
    assert warning.startswith("file, line 1: k3s.registries.")
    assert advice in warning
    assert "hunter2" not in warning
    assert "BEGIN" not in warning


@pytest.mark.parametrize("name", RIGHT)
def test_an_entry_that_works_gives_no_warning(name):
    assert warnings_of(RIGHT[name]) == ()


def test_registries_are_reported_if_k3s_does_not_run_its_own_containerd():
    [warning] = warnings_of(mirror(MIRROR), ["--docker"])
    assert "k3s.registries has no effect on masters" in warning
    assert warnings_of({}, ["--docker"]) == ()


def test_the_plan_does_not_show_a_key_that_is_given_as_a_file(tmp_path):
    key = private_key()
    (file := tmp_path / "change.yaml").write_text(
        json.dumps({"k3s": {"registries": access(tls={"cert": PEM, "key_file": key})}})
    )
    values, _ = read_partial_config(file)
    assert key.splitlines()[1] not in " ".join(each.shown for each in values.values())
