"""Jobs whose period is whole days follow a time zone, which their record stores."""

import asyncio
import subprocess
import sys
import time
import zoneinfo
from contextlib import closing
from datetime import UTC, datetime, timedelta
from importlib.resources import files
from zoneinfo import ZoneInfo

import pytest
import tzlocal

import dlm
from dlm.cli import recipe_state
from dlm.client.session import flows
from dlm.monitoring import one_lock
from dlm.protocol.arguments import SMALL_VALUE
from dlm.recipes import by_name

DAY, HOUR = timedelta(days=1), timedelta(hours=1)
BERLIN, NEW_YORK, TOKYO = "Europe/Berlin", "America/New_York", "Asia/Tokyo"


def at(zone, text):
    return datetime.fromisoformat(f"2027-{text}").replace(tzinfo=ZoneInfo(zone))


@pytest.fixture
def locks(cluster):
    with closing(cluster.connect()) as client:
        yield client
        client.reset_once("job")


@pytest.fixture
def host_in(monkeypatch):
    """Return a function that sets the zone of this process."""

    def move(zone):
        monkeypatch.setenv("TZ", zone)
        time.tzset()

    yield move
    monkeypatch.undo()
    time.tzset()


@pytest.fixture(params=["thread", "task"])
def offer(request, cluster, locks):
    """Return a function that offers the job at a time, and returns the period for which it has run, if any."""

    async def in_task(*args, **more):
        async with cluster.async_client() as client:
            return await client.once_per(*args, **more)

    def call(when, period=DAY, **more):
        periods = []
        args = "job", period, lambda held: periods.append(held.period.isoformat(timespec="minutes"))
        if request.param == "thread":
            locks.once_per(*args, clock=when.timestamp, **more)
        else:
            asyncio.run(in_task(*args, clock=when.timestamp, **more))
        return periods[0] if periods else None

    return call


def overwrite(locks, record):
    with locks.lock("job") as held:
        held.value = record


@pytest.mark.parametrize(
    ("zone", "first"),
    [
        ("Europe/London", "03-27 00:00"),
        (BERLIN, "03-27 01:00"),
        ("Europe/Helsinki", "03-27 02:30"),
        (NEW_YORK, "03-13 19:30"),
    ],
)
def test_a_daily_job_runs_on_every_local_day_when_summer_time_begins(offer, host_in, zone, first):
    host_in(zone)
    starts = [at(zone, first) + days * DAY for days in range(3)]
    midnights = [each.replace(hour=0, minute=0).isoformat(timespec="minutes") for each in starts]
    assert [offer(each) for each in starts] == midnights


def test_all_hosts_follow_the_zone_of_the_first(offer, host_in):
    host_in(TOKYO)
    assert offer(at(TOKYO, "06-10 01:00")) == "2027-06-10T00:00+09:00"
    host_in(NEW_YORK)
    assert not offer(at(TOKYO, "06-10 23:59"))
    assert offer(at(TOKYO, "06-11 00:00")) == "2027-06-11T00:00+09:00"
    assert offer(at(TOKYO, "06-12 00:00")) == "2027-06-12T00:00+09:00"


def test_a_record_without_a_zone_stays_in_utc(offer, host_in, locks):
    assert offer(at("UTC", "06-10 12:00"))
    assert locks.show("job").value == b"ran 2027-06-10T12:00:00.000000Z at node a"
    host_in(TOKYO)
    assert not offer(at("UTC", "06-10 23:00"))
    assert offer(at("UTC", "06-11 00:00")) == "2027-06-11T00:00+00:00"


def test_a_job_with_an_offset_stays_in_utc_until_it_gets_a_zone(offer, host_in):
    host_in(TOKYO)
    assert offer(at("UTC", "06-10 13:00"), offset=12 * HOUR) == "2027-06-10T12:00+00:00"
    assert offer(at("UTC", "06-11 13:00"), offset=12 * HOUR, tz=BERLIN) == "2027-06-11T12:00+02:00"
    assert offer(at("UTC", "06-12 11:00"), offset=12 * HOUR) == "2027-06-12T12:00+02:00"


def test_a_shorter_period_is_in_utc_and_leaves_the_zone_in_the_record(offer, host_in):
    host_in("Asia/Kolkata")
    assert offer(at("UTC", "06-09 13:10"), HOUR) == "2027-06-09T13:00+00:00"
    assert offer(at("UTC", "06-10 13:10"), tz=BERLIN)
    assert offer(at("UTC", "06-10 14:10"), HOUR) == "2027-06-10T14:00+00:00"
    assert offer(at(BERLIN, "06-11 00:00")) == "2027-06-11T00:00+02:00"


def test_a_change_to_the_east_does_not_repeat_the_local_day(offer, caplog):
    assert offer(at(BERLIN, "06-10 01:00")) == "2027-06-09T00:00+00:00"
    assert not offer(at(BERLIN, "06-10 03:00"), tz=BERLIN)
    assert offer(at(BERLIN, "06-11 01:00"), tz=BERLIN) == "2027-06-11T00:00+02:00"
    assert not caplog.records


def test_a_change_to_the_west_does_not_repeat_the_recorded_day_and_says_so(offer, caplog):
    assert offer(at(NEW_YORK, "06-10 21:00")) == "2027-06-11T00:00+00:00"
    assert not offer(at(NEW_YORK, "06-11 21:00"), tz=NEW_YORK)
    assert [("2027-06-11" in each, "reset-once" in each) for each in caplog.messages] == [(True, True)]
    assert offer(at(NEW_YORK, "06-12 21:00"), tz=NEW_YORK) == "2027-06-12T00:00-04:00"


@pytest.mark.parametrize("utc", ["UTC", UTC])
def test_a_job_can_return_to_utc(offer, utc):
    assert offer(at(TOKYO, "06-10 01:00"), tz=ZoneInfo(TOKYO))
    assert not offer(at("UTC", "06-10 12:00"), tz=utc)
    assert offer(at("UTC", "06-11 12:00"), tz=utc)
    assert offer(at("UTC", "06-12 12:00")) == "2027-06-12T00:00+00:00"


@pytest.mark.parametrize(
    "wrong",
    [
        {"tz": each}
        for each in ("Mars/Olympus", "Europe", "", "../UTC", "/etc/localtime", "localtime", "zone.tab", 2)
    ]
    + [{"tz": BERLIN, "period": each} for each in (HOUR, 36 * HOUR)],
)
def test_a_wrong_zone_is_refused(locks, wrong):
    with pytest.raises((TypeError, ValueError), match="time zone"):
        locks.once_per("job", job=pytest.fail, **{"period": DAY, **wrong})


@pytest.mark.parametrize("zone", [b"Mars/Olympus", b"../../etc/passwd", b"\xff\x1b[2J"])
def test_an_unknown_zone_in_the_record_is_an_error_until_it_is_reset(offer, locks, zone):
    assert offer(at("UTC", "06-10 12:00"))
    overwrite(locks, b"ran 2027-06-10T12:00:00.000000Z tz=%b at node a" % zone)
    with pytest.raises(dlm.InvalidRequest) as refusal:
        offer(at("UTC", "06-12 12:00"))
    assert (refusal.value.code, str(refusal.value).isprintable()) == ("time_zone", True)
    assert locks.reset_once("job")
    assert offer(at("UTC", "06-12 12:00"))


@pytest.mark.parametrize("setting", ["CET-1CEST,M3.5.0,M10.5.0/3", ":{file}"])
def test_a_host_whose_zone_has_no_name_runs_a_job_on_every_local_day(offer, host_in, tmp_path, setting):
    (file := tmp_path / "localtime").write_bytes(files("tzdata").joinpath(f"zoneinfo/{BERLIN}").read_bytes())
    host_in(setting.format(file=file))
    assert offer(at(BERLIN, "03-28 01:30")) == "2027-03-28T00:00+01:00"
    assert offer(at(BERLIN, "03-29 01:30")) == "2027-03-29T00:00+02:00"
    assert not offer(at(BERLIN, "03-29 23:30"))


def test_a_host_with_rules_of_no_known_zone_cannot_choose_one_but_follows_a_record(offer, host_in):
    host_in("XST-1:07")
    with pytest.raises(dlm.InvalidRequest, match="tz=") as refusal:
        offer(at(BERLIN, "06-10 01:00"))
    assert refusal.value.code == "time_zone"
    assert offer(at(BERLIN, "06-10 01:00"), tz=BERLIN)
    assert offer(at(BERLIN, "06-11 01:00")) == "2027-06-11T00:00+02:00"


def test_a_name_that_contradicts_the_local_time_is_not_recorded(offer, host_in, monkeypatch):
    """A container gets that if the host's ``/etc/localtime`` is mounted over the target of its own link."""
    host_in(BERLIN)
    monkeypatch.setattr(tzlocal, "reload_localzone", lambda: ZoneInfo("Etc/UTC"))
    assert offer(at(BERLIN, "06-10 01:00")) == "2027-06-10T00:00+02:00"


def test_a_host_in_utc_needs_no_database(offer, monkeypatch):
    monkeypatch.delattr(zoneinfo, "ZoneInfo")
    monkeypatch.delattr(tzlocal, "reload_localzone")
    assert offer(datetime(2027, 6, 10, 12, tzinfo=UTC))
    assert offer(datetime(2027, 6, 11, 12, tzinfo=UTC), tz="UTC")


def test_a_host_without_a_database_uses_that_of_the_package():
    program = "import zoneinfo; zoneinfo.reset_tzpath([]); from dlm.recipes import zones; print(zones.named(%r))"
    assert subprocess.check_output([sys.executable, "-c", program % BERLIN], text=True) == f"{BERLIN}\n"


def test_a_zone_is_never_truncated(locks):
    record = b"ran 2027-06-10T12:00:00.000000Z tz=Asia/Tokyo"
    for limit in (len(record) - 1, len(record)):
        locks.create_space(f"s{limit}", value_limit=limit)
    more = {"tz": TOKYO, "clock": at("UTC", "06-10 12:00").timestamp}
    with pytest.raises(dlm.InvalidRequest, match="value_limit"):
        locks.space(f"s{len(record) - 1}").once_per("job", DAY, pytest.fail, **more)
    assert locks.space(f"s{len(record)}").once_per("job", DAY, id, **more)
    assert locks.space(f"s{len(record)}").show("job").value == record


def test_the_longest_record_is_small_enough_for_a_node_that_is_short_of_memory(locks):
    def job(held):
        held._session.channel.welcome["node"] = {"name": "n" * 63}

    assert locks.once_per("job", DAY, job, tz="America/Argentina/Buenos_Aires")
    assert len(locks.show("job").value) == SMALL_VALUE


def test_a_failed_run_at_most_once_has_its_zone_and_tools_show_it(locks, offer):
    with pytest.raises(ZeroDivisionError):
        locks.once_per(
            "job", DAY, lambda held: 1 / 0, tz=TOKYO, at_most_once=True, clock=at(TOKYO, "06-10 01:00").timestamp
        )
    assert not offer(at(TOKYO, "06-10 23:00"))
    shown = recipe_state.to_json(flows.run(by_name.complete(locks, locks.show("job"), False)))
    assert shown["record"] == "ran 2027-06-09T16:00:00.000000Z (unfinished) tz=Asia/Tokyo at node a"
    page = one_lock.job(flows.run(locks._call("show", {"name": b"job"})))["job"]
    assert (page["succeeded"], page["started"]) == (False, "2027-06-09 16:00:00 UTC")


@pytest.mark.live
def test_a_command_gets_its_period_in_the_zone(dlm_cluster, host_in):
    def run(name, *words):
        command = [sys.executable, "-m", "dlm", "--url", dlm_cluster.url(), "run", *words, name]
        done = subprocess.run([*command, "printenv", "DLM_PERIOD"], capture_output=True, text=True)
        return done.returncode, done.stdout[10:].strip()

    host_in(TOKYO)
    assert run("host", "--once-per", "1d") == (0, "T00:00:00+09:00")
    assert run("given", "--once-per", "1d", "--tz", "Asia/Kolkata") == (0, "T00:00:00+05:30")
    assert run("utc", "--once-per", "1d", "--tz", "UTC") == (0, "T00:00:00Z")
    for wrong in (["--tz", TOKYO], ["--once-per", "1h", "--tz", TOKYO], ["--once-per", "1d", "--tz", "Mars"]):
        assert run("wrong", *wrong) == (2, "")
    host_in("XST-1:07")
    assert run("nameless", "--once-per", "1d") == (125, "")
