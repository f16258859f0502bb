"""Which backups the copy outside the cluster keeps."""

from kairos_fleet.backup.highest_retention import HighestRetention
from kairos_fleet.offsite.copy import Entry, kept_entries

from kairos_sdk.offsite.retention import CopyRetention
from kairos_sdk.retention import RetentionSettings


def test_the_last_backup_before_an_upgrade_stays_although_older_entries_have_the_commit_of_k3s():
    versions = ["v1.34.2+k3s1", "v1.34.2+k3s1 (c5b15879)", *["v1.33.4+k3s1 (8dac81b2)"] * 2]
    entries = [
        Entry(id=str(age), file=str(age), time=100 - age, scope="home", version=version, term="1")
        for age, version in enumerate(versions)
    ]
    kept = kept_entries(entries, 1, RetentionSettings())
    assert entries[2] in kept
    assert entries[1] not in kept


def after_start(directory, own, stored):
    """Return the settings with which a machine writes to a copy whose index has the `stored` ones."""
    highest = HighestRetention(directory / "highest.json", own)
    highest.load()
    return own.at_least(stored.to_json(), once_had=highest.value)


def test_only_a_machine_that_has_had_the_copys_retention_lowers_it(tmp_path):
    short = CopyRetention(RetentionSettings(daily=7, weekly=8))
    long = CopyRetention(RetentionSettings(daily=90), keep_all=True)
    assert after_start(tmp_path, short, long) == CopyRetention(RetentionSettings(daily=90, weekly=8), keep_all=True)
    assert after_start(tmp_path, long, long) == long
    assert after_start(tmp_path, short, long) == short
