//! The time of `--at`, as people type it or copy it from other programs.

use std::io::{self, Write};

use jiff::civil::{Date, DateTime};
use jiff::fmt::strtime::BrokenDownTime;
use jiff::fmt::temporal::DateTimeParser;
use jiff::tz::TimeZone;
use jiff::{Span, SpanRelativeTo, Timestamp};

use super::failure::CliError;
use super::typed::warn;
use crate::clock::{Stamp, stamp};

const FORMS: &str =
    "must be a duration such as 10m, or a time such as 14:05 or 2027-01-02T03:04:05Z";

const INVALID: &str =
    "the day or the time of day is invalid or in an unknown form: write it like 2027-01-02 14:05";

/// The accepted formats of a day. Each may follow a weekday, and is followed by one of `CLOCKS`.
const DAYS: [&str; 9] = [
    "%Y-%m-%dT",
    "%Y-%m-%d",
    "%b %d %Y",
    "%d %b %Y",
    "%b %d",
    "%d %b",
    "TODAY",
    "YESTERDAY",
    "",
];
const CLOCKS: [&str; 4] = ["%I:%M:%S %p", "%I:%M %p", "%H:%M:%S%.f", "%H:%M"];

/// A time that should be in the past.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum PastTime {
    /// So many milliseconds before the present.
    Ago(u64),
    Exact(Stamp),
    /// The text did not state its zone, its day or its unit. The second field shows how the text was interpreted.
    Assumed(Stamp, String),
}

impl PastTime {
    /// Parses `--at`. A time without a zone is in the local time zone.
    pub(super) fn parse(text: &str) -> Result<Self, String> {
        let time = Self::read(text, stamp(), TimeZone::try_system().ok().as_ref())?;
        // Scripts rely on `M` for minutes, so it only gets a warning.
        if text.split(|c: char| !c.is_alphabetic()).any(|it| it == "M") {
            warn("M is read as minutes: write m for minutes, or 30d for a month");
        }
        Ok(time)
    }

    fn read(text: &str, now: Stamp, local: Option<&TimeZone>) -> Result<Self, String> {
        let text = text.trim();
        if let Ok(time) = text.parse() {
            return Ok(Self::Exact(stamp_of(time)));
        } else if text.contains(':') {
            return written_time(&text.to_ascii_uppercase(), now, local);
        } else if text.parse::<Date>().is_ok() && text.contains('-') {
            return Err(format!("has no time of day: add one, as in {text}T14:05"));
        }
        let number = text.strip_prefix('@').unwrap_or(text);
        if number.parse::<f64>().is_ok() {
            return unix_time(number);
        }
        millis_back(text).map(Self::Ago)
    }

    /// The time, if the present is `now`.
    pub(super) fn before(&self, now: Stamp) -> Stamp {
        match self {
            Self::Ago(millis) => Stamp(now.0.saturating_sub(*millis)),
            Self::Exact(time) | Self::Assumed(time, _) => *time,
        }
    }

    pub(super) fn check_past(&self, now: Stamp) -> Result<(), CliError> {
        match self.before(now) {
            time if time > now => Err(CliError::FutureTime(time.to_string())),
            _ => Ok(()),
        }
    }

    /// Prints how `--at` was interpreted, if the parser had to assume something, such as the time zone.
    pub(super) fn explain(&self, stderr: &mut dyn Write) -> io::Result<()> {
        match self {
            Self::Assumed(_, reading) => writeln!(stderr, "--at is read as {reading}"),
            Self::Ago(_) | Self::Exact(_) => Ok(()),
        }
    }
}

/// A time before 1970 reads as 1970.
fn stamp_of(time: Timestamp) -> Stamp {
    Stamp(u64::try_from(time.as_millisecond()).unwrap_or(0))
}

/// Seconds or milliseconds since 1970. Any other number may be a duration, and needs its unit.
fn unix_time(number: &str) -> Result<PastTime, String> {
    let (whole, decimals) = number.split_once('.').unwrap_or((number, ""));
    let millis = match whole.len() {
        10 => format!("{whole}{decimals:0<3.3}"),
        13 => whole.to_owned(),
        _ => String::new(),
    };
    let time = millis.parse().map(Stamp).map_err(|_no_time| {
        format!("has no unit: write {number}s or {number}m. A Unix time has 10 digits, or 13 in milliseconds")
    })?;
    Ok(PastTime::Assumed(time, format!("the Unix time of {time}")))
}

/// Parses a duration, whose units must go from the largest to the smallest.
fn millis_back(text: &str) -> Result<u64, String> {
    if text.eq_ignore_ascii_case("now") {
        return Ok(0);
    }
    let span = text.to_ascii_lowercase().parse::<Span>().or(Err(FORMS))?;
    let length = span.abs().to_duration(SpanRelativeTo::days_are_24_hours());
    let length = length.or(Err(
        "months and years differ in length: write days, such as 30d",
    ))?;
    Ok(u64::try_from(length.as_millis()).unwrap_or(u64::MAX))
}

/// Parses a time of day, with an optional date before it and an optional zone after it. `text` is in upper case. The
/// year may come last, as the `date` command prints it.
fn written_time(text: &str, now: Stamp, local: Option<&TimeZone>) -> Result<PastTime, String> {
    let text = text.replace(", ", " ").replace(',', ".");
    let (fields, rest) = day_and_clock(&text).ok_or(INVALID)?;
    let mut words: Vec<&str> = rest.split_whitespace().collect();
    let year = fields.year().or_else(|| {
        let last = words.pop_if(|last| last.bytes().all(|it| it.is_ascii_digit()));
        last.map(|it| it.parse().unwrap_or(0))
    });
    // Go prints the zone's name after its offset.
    let name = match words[..] {
        [] => None,
        [name] => Some(name),
        [offset, _] if offset.starts_with(['+', '-']) => Some(offset),
        _ => return Err(FORMS.to_owned()),
    };
    let stated = name.map(zone_named).transpose()?.flatten();
    let unknown = "this machine's time zone is unknown: add an offset such as +02:00, or Z for UTC";
    let zone = stated.as_ref().or(local).ok_or(unknown)?;
    let now = Timestamp::from_millisecond(now.0.try_into().unwrap_or(0)).or(Err(FORMS))?;
    let today = zone.to_datetime(now).date();
    let date = match fields.month().zip(fields.day()) {
        Some((month, day)) => Date::new(year.unwrap_or(today.year()), month, day).ok(),
        None if year.is_some() || fields.weekday().is_some() => None,
        None if text.starts_with("YESTERDAY") => today.yesterday().ok(),
        None => Some(today),
    };
    // A two-digit year is parsed as a year of the first century.
    let date = date.filter(|date| date.year() > 99).ok_or(INVALID)?;
    let time = date.to_datetime(fields.to_time().or(Err(INVALID))?);
    let moment = moment_in(zone, time, name.filter(|_| stated.is_none()))?;
    if year.is_some() && stated.is_some() {
        return Ok(PastTime::Exact(stamp_of(moment)));
    }
    let shown = moment.display_with_offset(zone.to_offset(moment));
    let note = stated.map_or(", in this machine's time zone", |_| "");
    let reading = format!("{shown}{note}");
    Ok(PastTime::Assumed(stamp_of(moment), reading))
}

/// Parses the start of the text in the first format that fits, and also returns the rest.
fn day_and_clock(text: &str) -> Option<(BrokenDownTime, &str)> {
    let days = DAYS
        .iter()
        .flat_map(|day| [format!("%a {day}"), (*day).to_owned()]);
    let mut formats = days.flat_map(|day| CLOCKS.map(|clock| format!("{day} {clock}")));
    formats.find_map(|format| {
        let (fields, end) = BrokenDownTime::parse_prefix(format, text).ok()?;
        let rest = text.get(end..)?;
        (!rest.starts_with(|it: char| it.is_ascii_digit() || ":.".contains(it)))
            .then_some((fields, rest))
    })
}

/// UTC, an offset from it, or a name such as Europe/Berlin. `None` for an abbreviation such as CET.
fn zone_named(name: &str) -> Result<Option<TimeZone>, String> {
    let offset = ["UTC", "GMT", "Z"]
        .iter()
        .find_map(|it| name.strip_prefix(it));
    let offset = offset.unwrap_or(name);
    if offset.is_empty() {
        return Ok(Some(TimeZone::UTC));
    } else if name.contains('/') {
        let unknown = |_| format!("this machine does not know the time zone {name}");
        return TimeZone::get(name).map(Some).map_err(unknown);
    }
    let Some((sign @ ("+" | "-"), digits)) = offset.split_at_checked(1) else {
        return Ok(None);
    };
    // The parser requires two digits for the hours.
    let zero = if matches!(digits.as_bytes(), [_] | [_, b':', ..]) {
        "0"
    } else {
        ""
    };
    let zone = DateTimeParser::new().parse_time_zone(format!("{sign}{zero}{digits}"));
    let invalid = |_| format!("{offset} is no offset from UTC: write it like +02:00");
    zone.map(Some).map_err(invalid)
}

/// The unique instant at which the zone's clocks show `time`. If `name` is given, the zone must use that abbreviation
/// at that instant.
fn moment_in(zone: &TimeZone, time: DateTime, name: Option<&str>) -> Result<Timestamp, String> {
    let both = zone.to_ambiguous_timestamp(time);
    let mut moments: Vec<_> = both.earlier().into_iter().chain(both.later()).collect();
    moments.dedup();
    let is_named = |at: &Timestamp| {
        let info = zone.to_offset_info(*at);
        name.is_none_or(|name| name.eq_ignore_ascii_case(info.abbreviation()))
    };
    moments.retain(|at| zone.to_datetime(*at) == time && is_named(at));
    let why = match (&moments[..], name) {
        ([moment], _) => return Ok(*moment),
        (_, Some(name)) => format!("{name} is not this machine's time zone at that time"),
        (_, None) => "the clocks were changed then, so that time came twice or never".to_owned(),
    };
    Err(format!(
        "{why}: give an offset such as +02:00, or Z for UTC"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The present in these tests: 2027-01-02T15:00:00Z. Their local time zone is that of Central Europe.
    const NOW: Stamp = Stamp(1_798_902_000_000);

    fn read(text: &str) -> Result<PastTime, String> {
        let zone = TimeZone::posix("CET-1CEST,M3.5.0,M10.5.0/3").unwrap();
        PastTime::read(text, NOW, Some(&zone))
    }

    #[test]
    fn a_duration_counts_back_from_the_present() {
        let texts = "10m|10M| 10 min ago |10 minutes ago|10 Minutes Ago|10MIN|600S|9m60s|-10m|+10m|\
            9 minutes, 60 seconds";
        for text in texts.split('|') {
            assert_eq!(read(text), Ok(PastTime::Ago(600_000)), "{text}");
        }
        for (text, hours) in [("now", 0), ("1h 60m", 2), ("2 days ago", 48), ("1w", 168)] {
            assert_eq!(read(text), Ok(PastTime::Ago(hours * 3_600_000)), "{text}");
        }
    }

    #[test]
    fn a_time_with_its_day_and_zone_is_taken_as_written() {
        for text in [
            "2027-01-02T10:00:00Z",
            "2027-01-02t10:00z",
            "2027-01-02T12:00:00+2:00",
            "2027-01-02T12:00:00+2",
            "2027-01-02T12:00:00+0200",
            "2027-01-02T12:00:00,000000000+02:00",
            "2027-01-02 15:30:00 +5:30",
            "2027-01-02 8:00-2:00",
            "2027-01-02 08:00:00-02",
            "2027-01-02 12:00 UTC+2",
            "2027-01-02 11:00:00 +0100 CET",
            "20270102T100000.000Z",
            "Sat 2027-01-02 10:00:00 UTC",
            "Sat Jan  2 10:00:00 UTC 2027",
            "Sat Jan  2 01:00:00 PM +03 2027",
            "Sat  2 Jan 10:00:00 GMT 2027",
            "Sat 02 Jan 2027 10:00:00 AM UTC",
            "Sat, 02 Jan 2027 11:00:00 +0100",
        ] {
            let time = "2027-01-02T10:00:00Z".parse().unwrap();
            assert_eq!(read(text), Ok(PastTime::Exact(time)), "{text}");
        }
    }

    #[test]
    fn what_a_time_leaves_open_is_assumed_and_shown() {
        let local = "2027-01-02T14:05:00+01:00, in this machine's time zone";
        for (text, shown) in [
            ("14:05", local),
            ("2:05 pm", local),
            ("today 14:05", local),
            ("2027-01-02 14:05", local),
            ("2027-01-02T14:05:00", local),
            ("Jan 02 14:05:00", local),
            ("Sat Jan  2 14:05:00 CET 2027", local),
            ("13:05Z", "2027-01-02T13:05:00+00:00"),
            ("yesterday 23:05 -14:00", "2027-01-01T23:05:00-14:00"),
            ("1798895100", "the Unix time of 2027-01-02T13:05:00.000Z"),
            (
                "@1798895100.0001",
                "the Unix time of 2027-01-02T13:05:00.000Z",
            ),
            ("1798895100000", "the Unix time of 2027-01-02T13:05:00.000Z"),
        ] {
            let time = "2027-01-02T13:05:00Z".parse().unwrap();
            assert_eq!(
                read(text),
                Ok(PastTime::Assumed(time, shown.into())),
                "{text}"
            );
        }
        let [summer, winter] = ["CEST", "CET"].map(|zone| {
            read(&format!("2026-10-25 02:30 {zone}"))
                .unwrap()
                .before(NOW)
        });
        assert_eq!(winter.0 - summer.0, 3_600_000);
    }

    #[test]
    fn each_refusal_has_its_own_cause() {
        for (text, cause) in [
            ("", FORMS),
            ("soon", FORMS),
            ("1h30", FORMS),
            ("30m 1h", FORMS),
            ("600", "write 600s or 600m"),
            ("20270102", "has no unit"),
            ("1 month ago", "write days"),
            ("2027-01-02", "has no time of day"),
            ("25:00", INVALID),
            ("14:05:99", INVALID),
            ("14:05 0200", INVALID),
            ("2027-02-30 12:00Z", INVALID),
            ("01/02/2027 12:00", INVALID),
            ("27-01-02 12:00", INVALID),
            ("Fri 12:00", INVALID),
            ("2027-01-02T12:00:00+200", "+200 is no offset"),
            ("2027-01-02T12:00:00+2:0", "+2:0 is no offset"),
            (
                "2027-01-02 12:00 Mars/Olympus",
                "does not know the time zone",
            ),
            ("Sat Jan  2 10:00:00 EST 2027", "EST is not this machine's"),
            ("2026-10-25 02:30", "twice or never"),
            ("2026-03-29 02:30", "twice or never"),
        ] {
            let why = read(text).expect_err(text);
            assert!(why.contains(cause), "{text}: {why}");
        }
        let why = PastTime::read("14:05", NOW, None).unwrap_err();
        assert!(why.contains("time zone is unknown"), "{why}");
        assert!(read("16:01").unwrap().check_past(NOW).is_err());
        assert!(read("16:00").unwrap().check_past(NOW).is_ok());
    }
}
