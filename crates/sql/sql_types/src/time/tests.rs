//! The forms of times and durations, the calendar, and time zones.

use jiff::ToSpan as _;
use test_case::test_case;

use super::*;

#[test]
fn times_are_parsed_in_every_form() {
    for (text, expected) in [
        ("2024-02-29", "2024-02-29 00:00:00.0"),
        ("24.2.9", "2024-02-09 00:00:00.0"),
        ("700102030405.26", "1970-01-02 03:04:05.3"),
        ("20240229.1314", "2024-02-29 13:14:00.0"),
        ("1999-12-31T23:59:59.95", "2000-01-01 00:00:00.0"),
        ("2024-01-01 00:30:00+01:00", "2023-12-31 23:30:00.0"),
        ("2024-00-05", "2024-00-05 00:00:00.0"),
        ("2023-02-29", ""),
        ("2024-01", ""),
        ("2024-01-01 24:00", ""),
        ("1999-01-31 01:02:x3.000123", ""),
        ("x", ""),
    ] {
        let time = Time::parse(
            &mut Context::of_select(),
            text.as_bytes(),
            Kind::DateTime,
            1,
        );
        assert_eq!(
            time.map(|time| time.to_string()).unwrap_or_default(),
            expected,
            "{text}"
        );
    }
}

#[test_case("12:34", Ok("12:34:00"))]
#[test_case("1234", Ok("00:12:34"))]
#[test_case("-2 3:4:5.6", Ok("-51:04:06"))]
#[test_case("2024-01-02 03:04:05", Ok("03:04:05"))]
#[test_case("839:00", Err(Some("838:59:59")))]
#[test_case("5x", Err(Some("00:00:05")))]
#[test_case("1:60", Err(None))]
fn duration_is_parsed(text: &str, expected: std::result::Result<&str, Option<&str>>) {
    let parsed = Duration::parse(&mut Context::of_select(), text.as_bytes(), 0);
    let texts = parsed
        .map(|duration| duration.text(0))
        .map_err(|(_, substitute)| substitute.map(|duration| duration.text(0)));
    assert_eq!(texts.as_deref().map_err(Option::as_deref), expected);
}

#[test]
fn calendar_agrees_with_a_date_library() {
    for (date, step) in jiff::civil::date(1, 1, 1).series(97.days()).zip(0..) {
        let number = 366 + 97 * step;
        let iso = date.iso_week_date();
        let [year, month, day] = [date.year().into(), date.month().into(), date.day().into()];
        assert_eq!(calendar::day_number(year, month, day), number);
        assert_eq!(calendar::date_of(number), [year, month, day]);
        assert_eq!(
            calendar::week(number, 3),
            (iso.year().into(), iso.week().into())
        );
    }
}

#[test]
fn packed_timestamp_moves_to_the_zone_and_back() {
    let zone = Zone::of("", 11 * 3600).unwrap();
    let packed = 0x19b2_bad3_8f07_a120;

    let local = zone.utc_to_local(Time::from_packed(packed).with_type(Kind::Timestamp, 3));
    assert_eq!(local.to_string(), "2024-03-01 00:14:15.500");
    assert_eq!(zone.local_to_utc(local).packed(), packed);
    assert!(Zone::of("No/Where", 0).is_err());
}
