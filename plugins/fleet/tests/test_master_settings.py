"""The settings that all masters share, and those that `kairos apply` refuses, with the real k3s engine."""

from dataclasses import replace

import pytest
from kairos_engine_k3s.engine import K3sEngine
from kairos_engine_k3s.settings import ServerSettings
from kairos_fleet.apply.layers import Layer, Selector
from kairos_fleet.cli.apply_effect import check_effect
from kairos_fleet.definition.master_settings import MasterSettings, decode, encode, public
from kairos_fleet.definition.record import MAX_NAME, MAX_SHARED, Definition, may_be_same
from kairos_fleet.rollout.planning import Machine

from kairos_app.doctor.partial_config import SettingText
from kairos_core import Attachment, Identity, NodePlan, Role, SecretStr
from kairos_sdk.errors import OperationError

CIDR, ENCRYPTION, DISABLE = "--service-cidr=10.99.0.0/16", "--secrets-encryption", "--disable=traefik"
PASSWORD = "correct-horse"
URL = f"postgres://k3s:{PASSWORD}@db/k3s"
MOVED = URL.replace("@db", "@other")
DATABASE = f"--datastore-endpoint={URL}"


@pytest.fixture
def machine(tmp_path):
    def start(name, *arguments, external_db="", is_reported=False):
        engine = K3sEngine(ServerSettings(args=list(arguments)), root=tmp_path / name)
        file = tmp_path / name / "master-settings.json"
        database = SecretStr(external_db) if external_db else None
        return MasterSettings(engine, file, database=database, has_database=lambda: is_reported)

    return start


def created(machine, *arguments, **database):
    first = machine("first", *arguments, **database)
    first.save(first.effective())
    return decode(encode(first.effective()))


def test_a_new_master_keeps_the_inherited_settings_after_a_restart(machine):
    theirs = created(machine, CIDR, ENCRYPTION, DISABLE)
    machine("second").take_over(theirs)
    assert public(machine("second").effective()) == public(theirs)
    assert set(theirs) == {"--service-cidr", "--secrets-encryption", DISABLE}


def test_only_a_setting_that_the_data_does_not_depend_on_ends_when_it_is_removed(machine):
    created(machine, CIDR, ENCRYPTION, DISABLE)
    assert set(machine("first").effective()) == {"--service-cidr", "--secrets-encryption"}


def test_a_setting_that_was_added_by_mistake_after_the_creation_can_be_removed_again(machine):
    created(machine)
    for _ in range(2):
        created(machine, CIDR)
    assert machine("first").effective() == {}


@pytest.mark.parametrize(("arguments", "words"), [((CIDR,), "with 10.99.0.0/16"), ((), "without it")])
def test_a_machine_with_another_service_range_cannot_become_a_master(machine, arguments, words):
    second = machine("second", "--service-cidr=10.50.0.0/16")
    with pytest.raises(
        OperationError, match=f"sets --service-cidr to 10.50.0.0/16, but the cluster was created {words}"
    ):
        second.take_over(created(machine, *arguments))


def test_a_machine_that_names_the_default_service_range_cannot_become_the_master_of_another_one(machine):
    with pytest.raises(OperationError, match=r"sets --service-cidr to 10\.43\.0\.0/16"):
        machine("second", "--service-cidr=10.43.0.0/16").check(created(machine, CIDR))


def test_a_machine_without_a_file_that_a_setting_names_cannot_become_a_master(machine, tmp_path):
    policy = tmp_path / "audit.yaml"
    theirs = created(machine, f"--kube-apiserver-arg=audit-policy-file={policy}")
    with pytest.raises(OperationError, match=f"needs the file {policy}. Copy it"):
        machine("second").check(theirs)
    policy.touch()
    machine("second").check(theirs)


def test_a_password_is_in_a_private_file_and_not_in_the_definition(machine, tmp_path):
    theirs = created(machine, DATABASE)
    assert PASSWORD in theirs["--datastore-endpoint"].value.get_secret_value()
    assert PASSWORD not in f"{public(theirs)} {theirs}"
    assert (tmp_path / "first/master-settings.json").stat().st_mode & 0o777 == 0o600


def test_the_database_is_the_same_setting_in_both_spellings(machine):
    theirs = created(machine, external_db=URL)
    assert public(theirs) == public(machine("second", DATABASE).effective())
    machine("second", DATABASE).check(theirs)
    with pytest.raises(OperationError, match=r"external_db .* but the cluster was created with postgres://k3s@db/k3s"):
        machine("third", external_db=MOVED).check(theirs)
    machine("third", external_db=MOVED).check(theirs, may_move=True)


def test_a_machine_with_a_database_cannot_become_a_master_of_a_cluster_without_one(machine):
    with pytest.raises(OperationError, match="created without it"):
        machine("second", external_db=URL).check(created(machine), may_move=True)


def test_the_database_of_an_upgraded_master_stays_when_it_is_removed_from_the_file(machine):
    created(machine)  # by a version that did not count the setting
    theirs = created(machine, external_db=URL)
    assert machine("first").effective() == theirs


def test_a_master_needs_a_database_that_the_settings_omit_in_its_own_file_or_from_earlier(machine):
    machine("own", external_db=URL, is_reported=True).take_over({})
    with pytest.raises(OperationError, match=r"saved settings lack p2p\.auto\.ha\.external_db"):
        machine("heir", is_reported=True).take_over({})
    machine("heir", is_reported=True).take_over(created(machine, external_db=URL))
    machine("heir", is_reported=True).take_over({})
    assert set(machine("heir").effective()) == {"--datastore-endpoint"}


@pytest.mark.parametrize("own", ["", URL.replace(PASSWORD, "changed")])
def test_a_new_master_starts_with_the_inherited_database_unless_it_has_its_own_password(machine, tmp_path, own):
    engine = K3sEngine(root=tmp_path / "second")
    database = SecretStr(own) if own else None
    settings = MasterSettings(engine, tmp_path / "second.json", database=database)
    settings.take_over(created(machine, external_db=URL))
    settings.use()
    launch = engine._launch_of(NodePlan(Role.CLUSTER_INIT, "second", Attachment(), datastore=database))
    assert launch.environment["K3S_DATASTORE_ENDPOINT"].get_secret_value() == (own or URL)
    assert not [each for each in launch.arguments if each == "--cluster-init" or "external-db" in each]


def test_a_master_needs_the_tls_files_in_the_url_of_the_database(machine, tmp_path):
    theirs = created(machine, external_db=f"{URL}?sslmode=verify-full&sslrootcert={tmp_path}/ca.pem")
    with pytest.raises(OperationError, match=f"needs the file {tmp_path}/ca.pem"):
        machine("second").check(theirs)


def test_many_long_settings_are_all_inherited_although_the_definition_names_only_some(machine):
    theirs = created(machine, ENCRYPTION, *(f"--tls-san={'a.' * 100}{at}" for at in range(50)))
    machine("second").take_over(theirs)
    assert machine("second").effective().keys() == theirs.keys()
    assert len(theirs) == 51
    assert (len(public(theirs)), max(map(len, public(theirs)))) == (MAX_SHARED, MAX_NAME)
    assert ENCRYPTION in public(theirs)


MACHINES = [
    Machine(peer=Identity(name.encode() * 16).peer_id, name=name, is_master="m" in name, engine="k3s", kubernetes="v1")
    for name in ("m1", "m2", "w1")
]


def warnings(block, argument, shared, *nodes):
    selector = Selector(tuple(str(each.peer) for each in MACHINES if each.name in nodes))
    layer = Layer(selector, {(block, "args"): SettingText(f'["{argument}"]', "")})
    return check_effect(layer, Definition(shared=public(shared)), MACHINES)


@pytest.mark.parametrize(
    ("block", "argument", "nodes", "words"),
    [
        ("k3s", DATABASE, (), "counts only when a cluster is created. This one was created without it"),
        ("k3s", "--service-cidr=10.50.0.0/16", (), "was created with 10.99.0.0/16"),
        ("k3s", "--service-cidr=10.43.0.0/16", (), "was created with 10.99.0.0/16"),
        ("k3s", DISABLE, ("m1",), "all masters need the same --disable"),
        ("k3s-agent", "--node-taint=a=b:NoSchedule", ("w1",), "has no effect on w1"),
    ],
)
def test_the_plan_refuses_a_setting_that_cannot_take_effect(machine, block, argument, nodes, words):
    with pytest.raises(OperationError, match=words) as refusal:
        warnings(block, argument, created(machine, CIDR), *nodes)
    assert PASSWORD not in str(refusal.value)


def test_the_plan_accepts_a_new_password_and_warns_about_a_setting_for_new_nodes_only(machine):
    shared = created(machine, DATABASE)
    assert warnings("k3s", DATABASE.replace(PASSWORD, "another"), shared) == []
    [warning] = warnings("k3s-agent", "--node-taint=a=b:NoSchedule", shared)
    assert "no effect on w1. Machines that join later get it" in warning


@pytest.mark.parametrize(
    ("names", "node", "expected"),
    [
        (["k3s-agent.args"], "m1", "k3s-agent.args is for workers, and no selected machine is one. A master reads k3s"),
        (
            ["k3s.env.GOGC"],
            "w1",
            "k3s.env.GOGC is for masters, and no selected machine is one. A worker reads k3s-agent",
        ),
        (
            ["k0s-worker.args"],
            "m1",
            "k0s-worker.args is for workers, and no selected machine is one. A master reads k0s",
        ),
        (["k3s-agent.args", "k3s.args"], "m1", None),
        (["k3s-agent.args"], "w1", None),
        (["k3s.install.url"], "w1", None),
    ],
)
def test_the_plan_warns_of_a_block_that_no_selected_machine_reads(names, node, expected):
    machines = [replace(each, engine=names[0][:3]) for each in MACHINES]
    selector = Selector(tuple(str(each.peer) for each in machines if each.name == node))
    layer = Layer(selector, {tuple(name.split(".")): SettingText("[]", "") for name in names})
    found = check_effect(layer, Definition(), machines)
    assert found == ([f"{expected}.{names[0].partition('.')[2]}"] if expected else [])


def apply_database(url, shared, *nodes, has_database=True):
    selector = Selector(tuple(str(each.peer) for each in MACHINES if each.name in nodes))
    layer = Layer(selector, {("p2p", "auto", "ha", "external_db"): SettingText(url, "")})
    return check_effect(layer, Definition(shared=public(shared)), MACHINES, has_database=has_database)


def test_a_database_can_move_and_get_a_new_password_but_cannot_be_added(machine):
    shared = created(machine, external_db=URL)
    assert apply_database(URL.replace(PASSWORD, "changed"), shared, "m1") == []
    assert apply_database(MOVED, shared) == []
    assert apply_database(URL, {}) == []  # a stored definition may not list it
    with pytest.raises(OperationError, match=r"all masters need the same p2p\.auto\.ha\.external_db"):
        apply_database(MOVED, shared, "m1")
    with pytest.raises(
        OperationError, match=r"external_db counts only when a cluster is created\. This one was created without"
    ):
        apply_database(URL, {}, has_database=False)


def test_a_secret_that_stored_settings_show_is_hidden_and_is_no_difference(machine):
    flag = f"--datastore-endpoint=nats://{PASSWORD}@one,nats://{PASSWORD}@two"
    (name, kept), *_ = created(machine, flag).items()
    old = {name: replace(kept, shown=f"nats://{PASSWORD}@two")}
    machine("second", flag).check(old)
    machine("third").take_over(old)
    assert public(machine("third").effective())[name].shown == "nats://one,nats://two"


@pytest.mark.parametrize(
    ("one", "other", "expected"),
    [
        ("https://hook/***", "https://hook/path", True),
        ("https://hook/***", "https://other/path", False),
        ('[{"name": "A", "value": "x"}]', '[{"name": "A", "value": "***"}]', True),
        ('[{"name": "A", "value": "x"}]', '[{"name": "B", "value": "***"}]', False),
        ('["x", "y"]', '["***"]', False),
        ("a", "b", False),
    ],
)
def test_a_hidden_part_matches_what_a_stored_definition_shows(one, other, expected):
    assert may_be_same(one, other) is may_be_same(other, one) is expected


def test_a_new_cluster_with_a_database_encrypts_its_secrets_on_every_master(machine, tmp_path):
    machine("first", CIDR, external_db=URL).begin_cluster()
    server = tmp_path / "first/var/lib/rancher/k3s/server"
    (server / "cred").mkdir(parents=True)
    for name in ("cred/encryption-config.json", "token"):  # k3s has started, and the agent restarts
        (server / name).touch()
    theirs = created(machine, CIDR, external_db=URL)
    machine("second").take_over(theirs)
    assert ENCRYPTION in machine("second").effective()
    assert public(theirs)["--service-cidr"] == public(machine("other", CIDR).effective())["--service-cidr"]


@pytest.mark.parametrize("flags", [(), (DATABASE, "--token=own"), (DATABASE, f"{ENCRYPTION}=false")])
def test_encryption_is_not_added_without_a_database_or_against_the_users_flags(machine, flags):
    machine("first", *flags).begin_cluster()
    assert ENCRYPTION not in machine("first", *flags).effective()


def test_encryption_is_not_added_to_a_cluster_that_was_created_without_it(machine, tmp_path):
    theirs = created(machine, external_db=URL)
    assert ENCRYPTION not in theirs
    restored = machine("restored", external_db=URL)
    restored.begin_cluster()
    restored.take_over(theirs)
    assert ENCRYPTION not in restored.effective()

    token = tmp_path / "earlier/var/lib/rancher/k3s/server/token"
    token.parent.mkdir(parents=True)
    token.touch()
    machine("earlier", external_db=URL).begin_cluster()
    assert ENCRYPTION not in machine("earlier", external_db=URL).effective()
