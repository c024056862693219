//! Valid and invalid histories: a checker that accepts everything would make the crash test
//! worthless.

use super::*;

fn value(text: &str) -> Value {
    Some(text.as_bytes().to_vec())
}

fn written(acknowledged: &[&str], in_doubt: &[&str]) -> Registers {
    let mut registers = Registers::default();
    for text in acknowledged {
        registers.begin("k", value(text));
        registers.acknowledge("k");
    }
    for text in in_doubt {
        registers.begin("k", value(text));
    }
    registers
}

#[test]
fn the_acknowledged_value_and_later_ones_are_accepted() {
    written(&["1", "2"], &[]).check("k", &[value("2")]).unwrap();
    written(&["1", "2"], &["3"])
        .check("k", &[value("2")])
        .unwrap();
    written(&["1", "2"], &["3"])
        .check("k", &[value("3")])
        .unwrap();
    written(&[], &["1"]).check("k", &[None]).unwrap();
}

#[test]
fn a_lost_acknowledgement_is_caught() {
    assert!(
        written(&["1", "2"], &["3"])
            .check("k", &[value("1")])
            .is_err()
    );
    assert!(written(&["1"], &[]).check("k", &[None]).is_err());
    let mut deleted = written(&["1"], &[]);
    deleted.begin("k", None);
    deleted.acknowledge("k");
    assert!(deleted.check("k", &[value("1")]).is_err());
}

#[test]
fn a_value_that_was_never_written_is_caught() {
    assert!(written(&["1"], &[]).check("k", &[value("7")]).is_err());
    let mut rejected = written(&["1"], &["2"]);
    rejected.reject("k");
    assert!(rejected.check("k", &[value("2")]).is_err());
}

#[test]
fn a_write_that_appears_after_it_was_found_missing_is_caught() {
    let mut registers = written(&["1"], &["2"]);
    registers.check("k", &[value("1")]).unwrap();
    assert!(registers.check("k", &[value("2")]).is_err());
}

#[test]
fn half_a_transaction_is_caught() {
    let mut registers = written(&["1"], &["2"]);
    let error = registers.check("k", &[value("2"), value("1")]).unwrap_err();
    assert!(error.to_string().contains("half a transaction"), "{error}");
    assert!(written(&["1"], &[]).check("k", &[]).is_err());
}

#[test]
fn counters_lie_between_acknowledged_and_in_doubt() {
    let counters = || {
        let mut counters = Counters::default();
        for _ in 0..5 {
            counters.begin("c");
        }
        counters.acknowledge("c");
        counters.acknowledge("c");
        counters.reject("c");
        counters
    };
    for found in 2..=4 {
        counters().check("c", found).unwrap();
    }
    assert!(counters().check("c", 1).is_err());
    assert!(counters().check("c", 5).is_err());
    let mut settled = counters();
    settled.check("c", 3).unwrap();
    assert!(settled.check("c", 4).is_err());
}
