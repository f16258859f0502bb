"""Which backups a holder keeps."""

import itertools
import random
from dataclasses import replace

import pytest
from kairos_volumes.holding.retention import BREAKS, Entry, Series, in_order, is_forgotten, retained

from kairos_sdk.retention import DAY, HOUR, WEEK, RetentionSettings

START = 3000 * WEEK
DB = Series("node", "uid-db", "default/db")
WAL = Series("node", "uid-wal", "default/wal")
PLACES = itertools.count()


def entry(arrival, **fields):
    place = next(PLACES)
    usual = {"group": "", "time": int(arrival), "size": 10**6, "directory": "", "names": (), "place": place}
    return Entry(digest=f"{place:08}", arrival=arrival, **usual | {"is_good": True, "is_complete": True} | fields)


def hourly(start, hours, **fields):
    return [entry(start + hour * HOUR, **fields) for hour in range(hours)]


def after(entries, held=(), **settings):
    """Return the backups that remain if a holder expires some after each new one."""
    held = list(held)
    for new in entries:
        held = in_order([*held, new])
        kept = retained({DB: held}, RetentionSettings(**settings))
        held = [each for each in held if each.digest in kept]
    return held


def test_hourly_backups_thin_out_to_days_and_weeks():
    now = START + 8 * WEEK - HOUR
    held = after(hourly(START, 8 * 7 * 24))
    hours = range(now - 23 * HOUR, now + 1, HOUR)
    days = range(START + 7 * WEEK, now, DAY)
    weeks = range(START + 4 * WEEK, now, WEEK)
    assert [each.arrival for each in held] == sorted({*hours, *days, *weeks})


@pytest.mark.parametrize("seed", range(5))
def test_a_flood_displaces_no_more_than_the_passing_time_does(seed):
    draw = random.Random(seed)
    now = START + 2 * WEEK
    honest = after(hourly(START, 14 * 24))
    seconds = draw.randrange(HOUR, 3 * DAY)
    arrivals = sorted(now + draw.uniform(0, seconds) for _ in range(1000))
    lies = [entry(each, time=draw.randrange(1 << 35), size=draw.choice((0, 10**9)), group="a") for each in arrivals]
    flooded = after(lies, honest)
    assert set(after(hourly(now, seconds // HOUR + 1), honest)) & set(honest) <= set(flooded)
    assert honest[0] in flooded
    assert len(flooded) <= RetentionSettings().hourly + 2 * sum(RetentionSettings().periods.values()) + 2 * BREAKS + 1


def test_a_long_absence_deletes_no_more_than_one_new_backup_does():
    before = hourly(START, 3)
    assert after([*before, entry(START + 60 * WEEK)])[:3] == before


@pytest.mark.parametrize("clock", ["arrival", "time"])
@pytest.mark.parametrize("jump", [-1, 0, 1], ids=["back", "stuck in 1970", "forward"])
def test_one_wrong_clock_does_not_shorten_the_history(clock, jump):
    right = hourly(START, 10 * 24)
    wrong = [replace(each, **{clock: abs(jump) * START + jump * n * 2 * WEEK}) for n, each in enumerate(right)]
    assert {each.digest for each in after(right)} <= {each.digest for each in after(wrong)}


def test_the_last_good_and_the_last_complete_backup_outlast_any_number_of_worse_ones():
    good = [*hourly(START, 2), entry(START + 2 * HOUR)]
    live = hourly(START + 3 * HOUR, 2, is_good=False)
    incomplete = [entry(START + day * DAY, is_good=False, is_complete=False) for day in range(1, 100)]
    assert after([*good, *live, *incomplete])[:2] == [good[-1], live[-1]]


@pytest.mark.parametrize("change", [{"size": 21}, {"directory": "new"}], ids=["shrunk", "replaced"])
def test_the_last_good_backup_before_a_break_stays_also_after_the_volume_has_grown_again(change):
    before = hourly(START, 3, directory="old")
    broken = entry(START + 3 * HOUR, **change)
    later = [entry(START + day * DAY, directory=change.get("directory", "old")) for day in range(1, 100)]
    assert after([*before, broken, *later])[0] == before[-1]


def test_the_backups_that_the_newest_one_names_stay_also_with_another_author():
    old = hourly(START, 3)
    new = entry(START + WEEK, names=(old[1].id,))
    kept = retained({DB: old, DB._replace(author="successor"): [new]}, RetentionSettings(), retired=[DB])
    assert kept.keys() == {old[1].digest, old[2].digest, new.digest}


def test_the_last_good_backup_stays_if_only_its_arrival_shows_that_it_is_the_last():
    last = entry(START + WEEK, time=0)
    history = [last, *hourly(START, 2)]
    assert last.digest in retained({DB: history}, RetentionSettings(), retired=[DB])


def test_a_damaged_backup_does_not_replace_the_last_good_one():
    history = [*hourly(START, 2), entry(START + 2 * HOUR, is_damaged=True)]
    assert retained({DB: history}, RetentionSettings(), retired=[DB]).keys() == {each.digest for each in history[1:]}


def test_the_setting_decides_how_many_backups_of_each_period_stay():
    held = after([entry(hour * HOUR) for hour in range(0, 24 * 100, 6)], hourly=2, daily=2, weekly=0, monthly=3)
    assert [each.time / DAY for each in held] == [31, 59, 90, 98, 99, 99.5, 99.75]


@pytest.mark.parametrize(("days", "is_kept"), [(30, True), (31, False)])
def test_a_manual_backup_stays_for_30_days(days, is_kept):
    first = entry(START)
    manual = entry(START + 1, is_manual=True)
    assert (manual in after(hourly(START + HOUR, 24 * days), [first, manual])) == is_kept


def test_a_node_cannot_make_a_manual_backup_expire_with_false_times():
    first = entry(START)
    manual = entry(START + 1, is_manual=True)
    assert manual in after(hourly(START + HOUR, 200, time=1 << 34, is_manual=True), [first, manual])


def test_the_backups_of_a_group_stay_together():
    data = [entry(START + n, group=f"g{n}", is_good=n <= 5) for n in range(100)]
    log = [entry(START + n, group=f"g{n}") for n in range(100)]
    kept = retained({DB: data, WAL: log}, RetentionSettings())
    groups = [[each.group for each in history if each.digest in kept] for history in (data, log)]
    assert groups[0] == groups[1] == ["g0", "g5", *(f"g{n}" for n in range(100 - RetentionSettings().hourly, 100))]


def test_copies_with_false_ages_displace_nothing_from_elsewhere():
    held = after(hourly(START, 48, source="honest") + hourly(START + 2 * DAY, 3))
    lies = [entry(START + week * WEEK, source="liar") for week in range(100)]
    assert set(held) <= set(after(lies, held))


def test_a_backup_from_the_far_future_can_be_forgotten_but_not_by_a_holder_that_is_behind():
    assert is_forgotten(entry(START, time=1 << 34), START + 1, START + 2)
    assert not is_forgotten(entry(0, time=START), START - DAY, 0)
