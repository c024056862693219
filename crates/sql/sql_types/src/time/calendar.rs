//! The proleptic Gregorian calendar, in which 0001-01-01 has the day number 366, and MySQL's weeks.

/// The days of 400 years.
const ERA: i64 = 146_097;
/// The day number of March 1 in the year 0.
const FIRST_MARCH: i64 = 60;
/// The days from March to July. The lengths of these months repeat from August.
const FIVE_MONTHS: i64 = 153;

/// The bits of a mode of `WEEK`: whether weeks start on Monday, and whether the first days of a
/// year may be in the last week of the year before, instead of in week 0.
const MONDAY_FIRST: i64 = 1;
const CROSSES_YEARS: i64 = 2;

/// Returns the length of a month.
pub fn days_in_month(year: i64, month: i64) -> i64 {
    match month {
        2 if year % 4 == 0 && (year % 100 != 0 || year % 400 == 0) => 29,
        2 => 28,
        4 | 6 | 9 | 11 => 30,
        _ => 31,
    }
}

/// Returns the day number of a date.
pub fn day_number(year: i64, month: i64, day: i64) -> i64 {
    // A year that starts in March has its leap day at the end.
    let (year, month) = if month <= 2 {
        (year - 1, month + 9)
    } else {
        (year, month - 3)
    };

    let leap_days = year.div_euclid(4) - year.div_euclid(100) + year.div_euclid(400);
    let days_before_month = (FIVE_MONTHS * month + 2) / 5;
    FIRST_MARCH + year * 365 + leap_days + days_before_month + day - 1
}

/// Returns the year, month and day of a day number.
pub fn date_of(number: i64) -> [i64; 3] {
    // This estimates a year that starts in March, and is at most two too high.
    let mut march_year = ((number - FIRST_MARCH) * 400).div_euclid(ERA) + 1;
    while day_number(march_year, 3, 1) > number {
        march_year -= 1;
    }

    let days_since_march = number - day_number(march_year, 3, 1);
    let months = march_year * 12 + 2 + (5 * days_since_march + 2) / FIVE_MONTHS;
    let year = months.div_euclid(12);
    let month = months.rem_euclid(12) + 1;

    [year, month, number - day_number(year, month, 1) + 1]
}

/// Returns the days since Sunday.
pub fn weekday(day_number: i64) -> i64 {
    (day_number + 6).rem_euclid(7)
}

/// Returns the year and the number of the week of a day, for a mode of `WEEK`.
pub fn week(number: i64, mode: i64) -> (i64, i64) {
    let first_weekday = i64::from(mode & MONDAY_FIRST != 0);
    let crosses_years = mode & CROSSES_YEARS != 0;

    // Week 1 has January 4 if it needs four days of the year, and January 7 if it needs all.
    let anchor_day = match mode.rem_euclid(8) {
        1 | 3 | 4 | 6 => 4,
        _ => 7,
    };
    let start_of = |year| {
        let anchor = day_number(year, 1, anchor_day);
        anchor - weekday(anchor - first_weekday)
    };

    let year = match date_of(number) {
        [year, ..] if crosses_years && number < start_of(year) => year - 1,
        [year, ..] if crosses_years && number >= start_of(year + 1) => year + 1,
        [year, ..] => year,
    };
    (year, (number - start_of(year)).div_euclid(7) + 1)
}

/// Maps a year of two digits to one from 1970 to 2069.
pub fn widen_year(year: i64) -> i64 {
    match year {
        0..70 => year + 2000,
        70..100 => year + 1900,
        _ => year,
    }
}
