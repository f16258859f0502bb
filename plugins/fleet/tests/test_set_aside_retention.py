"""Set-aside data does not pile up, and the last copy of each cluster stays."""

from pathlib import Path

from kairos_fleet.keys.set_aside_retention import KEPT_FOR, note_copies, superseded


def add(root, name, authority=None, file="tls/server-ca.crt"):
    (root / name / file).parent.mkdir(parents=True)
    if authority:
        (root / name / file).write_text(authority)


def deleted(root, now):
    paths = sorted(map(str, root.glob("*.until-*")))
    return sorted(Path(path).name for path in superseded(note_copies(root / "copies.json", paths, now), now))


def test_the_first_copy_of_each_day_stays_for_a_month_after_it_was_found_and_the_newest_for_ever(tmp_path):
    times = ("20200101-100000", "20200101-110000", "20200102-100000", "20200102-100000-1", "20200102-120000")
    names = [f"server.previous.until-{time}" for time in times]
    for name in names:
        add(tmp_path, name, "ours")
    assert deleted(tmp_path, 0) == [names[1], names[3]]
    for file in tmp_path.glob("*/tls/server-ca.crt"):
        file.unlink()  # they are encrypted now
    assert deleted(tmp_path, KEPT_FOR + 1) == names[:-1]


def test_the_copy_of_another_or_an_unknown_cluster_stays(tmp_path):
    for hour, authority in enumerate(("former", None, None, "ours")):
        add(tmp_path, f"server.previous.until-20200101-0{hour}0000", authority)
    assert deleted(tmp_path, 0) == deleted(tmp_path, KEPT_FOR + 1) == []


def test_data_is_deleted_together_with_the_keys_that_were_set_aside_with_it(tmp_path):
    for hour in range(3):
        add(tmp_path, f"etcd.until-20200101-0{hour}0000")
        add(tmp_path, f"pki.until-20200101-0{hour}0001", "ours", "ca.crt")
    assert deleted(tmp_path, 0) == ["etcd.until-20200101-010000", "pki.until-20200101-010001"]


def test_a_damaged_list_deletes_nothing(tmp_path):
    for hour in range(3):
        add(tmp_path, f"server.previous.until-20200101-0{hour}0000")
    (tmp_path / "copies.json").write_text('{"a": 1')
    assert deleted(tmp_path, KEPT_FOR + 1) == []
