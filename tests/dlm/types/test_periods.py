"""The boundaries of periods in time zones, and the format of the record."""

from datetime import UTC, datetime, timedelta
from itertools import pairwise
from zoneinfo import ZoneInfo

import pytest

from dlm.types.periods import Periods, decode_record, encode_record, is_unfinished, zone_in

DAY, HOUR = timedelta(days=1), timedelta(hours=1)
#: Havana skips midnight and repeats it, Santiago repeats the hour before it, and Lord Howe shifts by half an hour.
ZONES = [
    "Europe/London",
    "Europe/Berlin",
    "America/Havana",
    "America/Santiago",
    "America/Nuuk",
    "Australia/Lord_Howe",
]


def micros(time):
    return int(time.timestamp()) * 10**6


def around_changes(zone):
    """Yield the times of five days around each change of the clocks in 2025, a quarter of an hour apart."""
    days = [datetime(2025, 1, 1, tzinfo=UTC) + number * DAY for number in range(365)]
    changes = [a for a, b in pairwise(days) if a.astimezone(zone).utcoffset() != b.astimezone(zone).utcoffset()]
    assert len(changes) == 2
    for day in changes:
        yield [(day - 2 * DAY + step * HOUR / 4).astimezone(zone) for step in range(5 * 96)]


@pytest.mark.parametrize("hours", [0, 0.5, 1.5, 2.5, 23.5])
@pytest.mark.parametrize("zone", [ZoneInfo(name) for name in ZONES], ids=str)
def test_a_day_begins_when_the_local_time_first_reaches_its_boundary(zone, hours):
    periods = Periods.of(DAY, hours * HOUR, zone)
    for times in around_changes(zone):
        latest = datetime.min
        for time in times:
            latest = max(latest, time.replace(tzinfo=None))
            midnight = (latest - hours * HOUR).replace(hour=0, minute=0, tzinfo=zone)
            assert periods.start_of(micros(time)) == midnight + hours * HOUR


def test_a_week_begins_on_thursday_at_local_midnight():
    zone = ZoneInfo("Europe/London")
    periods, first = Periods.of(7 * DAY, 0, zone), datetime(2025, 1, 2, tzinfo=zone)
    for start in (first + 7 * week * DAY for week in range(53)):
        assert [periods.start_of(micros(start) + shift) for shift in (-1, 0)] == [start - 7 * DAY, start]


def test_the_day_that_samoa_has_skipped_has_no_period():
    zone = ZoneInfo("Pacific/Apia")
    periods, start = Periods.of(DAY, 0, zone), micros(datetime(2011, 12, 31, tzinfo=zone))
    assert [periods.start_of(start + shift).day for shift in (-1, 0)] == [29, 31]


@pytest.mark.parametrize(
    ("record", "zone", "unfinished"),
    [
        (b"ran 1970-01-01T00:00:00.000001Z", "UTC", False),
        (b"ran 1970-01-01T00:00:00.000001Z (unfinished)", "UTC", True),
        (b"ran 1970-01-01T00:00:00.000001Z tz=Etc/GMT+3", "Etc/GMT+3", False),
        (b"ran 1970-01-01T00:00:00.000001Z (unfinished) tz=Asia/Tokyo", "Asia/Tokyo", True),
    ],
)
def test_the_format_of_a_record_is_fixed(record, zone, unfinished):
    assert encode_record(1, zone, unfinished) == record
    for value in (record, record + b" ", record + b" at node tz=Europe/Paris"):
        assert (decode_record(value), zone_in(value), is_unfinished(value)) == (1, zone, unfinished)
