//! The maintenance window, as `--reboot-window` gives it: `Sat,Sun 03:00 2h Europe/Berlin`.

use jiff::civil::{Time, Weekday};
use jiff::tz::TimeZone;
use jiff::{SignedDuration, Timestamp, ToSpan as _};
use std::ops::Range;

const DAYS: [&str; 7] = ["monday", "tuesday", "wednesday", "thursday", "friday", "saturday", "sunday"];
const LENGTHS: std::ops::RangeInclusive<SignedDuration> = SignedDuration::from_mins(1)..=SignedDuration::from_hours(24);

#[derive(Clone, Debug)]
pub struct Window {
    days: Vec<Weekday>,
    start: Time,
    length: SignedDuration,
    zone: TimeZone,
}

#[derive(Debug, PartialEq, thiserror::Error)]
pub enum InvalidWindow {
    #[error("expected `off`, or days, start, length and time zone, as in \"Sat,Sun 03:00 2h Europe/Berlin\"")]
    Syntax,
    #[error("{0:?} is no day; write `daily`, or days as in `Sat,Sun` or `Mon-Fri`")]
    Day(String),
    #[error("{0:?} is no time of day; write it as in 03:00 or 22:30")]
    Start(String),
    #[error("{0:?} is no length between 1m and 24h")]
    Length(String),
    #[error("{0:?} is no time zone; write it as in UTC or Europe/Berlin")]
    Zone(String),
}

impl Window {
    /// Returns `None` for `off`, and for an empty text.
    pub fn parse(text: &str) -> Result<Option<Window>, InvalidWindow> {
        let (days, start, length, zone) = match text.split_whitespace().collect::<Vec<_>>()[..] {
            [] | ["off"] => return Ok(None),
            [days, start, length, zone] => (days, start, length, zone),
            _ => return Err(InvalidWindow::Syntax),
        };

        let duration = skiff_types::duration::parse(length).ok().and_then(|length| length.try_into().ok());
        Ok(Some(Window {
            days: parse_days(days)?,
            start: Time::strptime("%H:%M", start).map_err(|_| InvalidWindow::Start(start.into()))?,
            length: duration.filter(|length| LENGTHS.contains(length)).ok_or(InvalidWindow::Length(length.into()))?,
            zone: TimeZone::get(zone).map_err(|_| InvalidWindow::Zone(zone.into()))?,
        }))
    }

    /// The opening that contains `now`, or else the next one. A start that daylight saving time skips is an hour later.
    pub(super) fn opening(&self, now: Timestamp) -> Option<Range<Timestamp>> {
        let today = now.to_zoned(self.zone.clone()).date();
        let dates = today.checked_sub(2.days()).ok()?.series(1.day()).take(11);

        let openings = dates.filter(|date| self.days.contains(&date.weekday())).filter_map(|date| {
            let start = self.zone.to_timestamp(date.to_datetime(self.start)).ok()?;
            Some(start..start.checked_add(self.length).ok()?)
        });
        openings.into_iter().find(|opening| now < opening.end)
    }
}

fn parse_days(text: &str) -> Result<Vec<Weekday>, InvalidWindow> {
    let day = |name: &str| {
        let lower = name.to_lowercase();
        let mut days = Weekday::Monday.cycle_forward().zip(DAYS);
        let found = days.find(|(_, full)| lower.len() >= 3 && full.starts_with(&lower));
        found.map(|(day, _)| day).ok_or_else(|| InvalidWindow::Day(name.into()))
    };

    let mut days = Vec::new();
    for part in if text.eq_ignore_ascii_case("daily") { "Mon-Sun" } else { text }.split(',') {
        let (first, last) = part.split_once('-').unwrap_or((part, part));
        let first = day(first)?;
        let count = day(last)?.since(first).unsigned_abs() + 1;
        days.extend(first.cycle_forward().take(count.into()));
    }
    Ok(days)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_window_opens_by_the_local_time_of_its_zone() {
        // 2027-01-02 is a Saturday, and Berlin's clocks skip 02:30 on 2027-03-28.
        for (window, now, opens) in [
            ("Sat 03:00 2h UTC", "2027-01-02T04:59Z", "2027-01-02T03:00Z"),
            ("Sat 03:00 2h UTC", "2027-01-02T05:00Z", "2027-01-09T03:00Z"),
            ("saturday 23:00 2h UTC", "2027-01-03T00:30Z", "2027-01-02T23:00Z"),
            ("Mon-Fri 3:00 1h UTC", "2027-01-02T00:00Z", "2027-01-04T03:00Z"),
            ("Fri-Mon 03:00 1h UTC", "2027-01-02T12:00Z", "2027-01-03T03:00Z"),
            ("daily 00:30 1h Europe/Berlin", "2027-01-02T23:45Z", "2027-01-02T23:30Z"),
            ("Wed,Sun 02:30 1h Europe/Berlin", "2027-03-27T12:00Z", "2027-03-28T01:30Z"),
        ] {
            let opening = Window::parse(window).unwrap().unwrap().opening(now.parse().unwrap()).unwrap();
            assert_eq!(opening.start, opens.parse().unwrap(), "{window} at {now}");
        }
    }

    #[test]
    fn an_error_names_the_wrong_part() {
        assert!(Window::parse("off").unwrap().is_none());

        for (window, expected) in [
            ("Sat 03:00 2h", InvalidWindow::Syntax),
            ("S 03:00 2h UTC", InvalidWindow::Day("S".into())),
            ("Sat, 03:00 2h UTC", InvalidWindow::Day(String::new())),
            ("Sat 24:00 2h UTC", InvalidWindow::Start("24:00".into())),
            ("Sat 03:00 0s UTC", InvalidWindow::Length("0s".into())),
            ("Sat 03:00 25h UTC", InvalidWindow::Length("25h".into())),
            ("Sat 03:00 2h Berlin", InvalidWindow::Zone("Berlin".into())),
        ] {
            assert_eq!(Window::parse(window).unwrap_err(), expected);
        }
    }
}
