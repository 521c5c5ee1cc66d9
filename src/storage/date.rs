//! Formats the time at which a backup was taken. `backup.rs` stores it.

use std::time::{SystemTime, UNIX_EPOCH};

/// The first day of 1970 was a Thursday.
const WEEKDAYS: [&str; 7] = ["Thu", "Fri", "Sat", "Sun", "Mon", "Tue", "Wed"];

const MONTHS: [&str; 12] =
    ["Jan", "Feb", "Mar", "Apr", "May", "Jun", "Jul", "Aug", "Sep", "Oct", "Nov", "Dec"];

/// Formats a time as HTTP does: `Sun, 06 Nov 1994 08:49:37 GMT`. The earliest result is the start of 1970.
pub(crate) fn http_date(time: SystemTime) -> String {
    let seconds = time.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
    let mut year = 1970;
    let mut month = 0;
    let mut days = seconds / 86_400;
    let weekday = WEEKDAYS[(days % 7) as usize];
    while let Some(rest) = days.checked_sub(month_lengths(year)[month]) {
        days = rest;
        (year, month) = if month == 11 { (year + 1, 0) } else { (year, month + 1) };
    }
    let day = days + 1;
    let month = MONTHS[month];
    let hour = seconds / 3_600 % 24;
    let minute = seconds / 60 % 60;
    let second = seconds % 60;
    format!("{weekday}, {day:02} {month} {year} {hour:02}:{minute:02}:{second:02} GMT")
}

fn month_lengths(year: u64) -> [u64; 12] {
    let is_leap = year.is_multiple_of(if year.is_multiple_of(100) { 400 } else { 4 });
    [31, 28 + u64::from(is_leap), 31, 30, 31, 30, 31, 31, 30, 31, 30, 31]
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    #[test]
    fn dates_equal_those_of_the_httpdate_crate() {
        for seconds in (0..4_200_000_000).step_by(1_000_003) {
            let time = UNIX_EPOCH + Duration::from_secs(seconds);
            assert_eq!(http_date(time), httpdate::fmt_http_date(time));
        }
    }
}
