//! Region bounds for reads and writes: data outside them belongs to other regions.

use engine_traits::{Cf, EngineIterator as _, IterOptions};
use runtime::Stepper;
use txn_types::{Key, TimeStamp};

use super::{END, START, Subject, key, keys_outside_region, rejected, scan};
use crate::{Engine, LocalRegion, Modify, Result, Snapshot, SnapshotContext, WriteData};

pub(super) fn run<E: Engine>(make: &impl Fn(&Stepper, &LocalRegion) -> E) {
    keys_outside_are_not_read(&Subject::new(make, 1));
    scans_end_with_the_region(&Subject::new(make, 2));
    writes_outside_are_rejected_entirely(&Subject::new(make, 3));
    an_open_deletion_begins_inside(&Subject::new(make, 4));
}

fn not_in_region<T>(result: Result<T>, key: &Key, subject: &Subject<impl Engine>) {
    let error = rejected(result, &format!("{key:?}"));
    let detail = error.get_key_not_in_region();
    let region = &subject.region.region;
    assert_eq!(detail.get_key(), key.as_encoded(), "{error:?}");
    assert_eq!(detail.get_region_id(), region.get_id());
    assert_eq!(detail.get_start_key(), region.get_start_key());
    assert_eq!(detail.get_end_key(), region.get_end_key());
}

/// `[key, key‖00)`
fn single_key_range(key: &Key) -> (Key, Key) {
    let end = [key.as_encoded(), &[0]].concat();
    (key.clone(), Key::from_encoded(end))
}

fn keys_outside_are_not_read<E: Engine>(subject: &Subject<E>) {
    let Subject {
        stepper, engine, ..
    } = subject;
    let snapshot = subject.snapshot();
    let ts = TimeStamp::new(5);
    for outside in keys_outside_region() {
        for cf in Cf::DATA {
            not_in_region(snapshot.get(cf, &outside), &outside, subject);
        }
        let version = outside.clone().append_ts(ts);
        not_in_region(snapshot.get(Cf::Write, &version), &version, subject);
        if let Some(at_once) = engine.memory_snapshot(&subject.context(), ts, Some(&outside)) {
            not_in_region(at_once, &outside, subject);
        }
        // A snapshot request that declares the key is rejected up front.
        let view = SnapshotContext {
            key_ranges: vec![single_key_range(&outside)],
            ..SnapshotContext::new(subject.context())
        };
        not_in_region(
            stepper.block_on(engine.async_snapshot(view)),
            &outside,
            subject,
        );
    }
    let nothing = Key::from_encoded(Vec::new());
    not_in_region(snapshot.get(Cf::Default, &nothing), &nothing, subject);
    for inside in [START, "e", "mzzzzzzzzz"] {
        let inside = key(inside);
        assert_eq!(snapshot.get(Cf::Default, &inside).unwrap(), None);
        let version = inside.clone().append_ts(ts);
        assert_eq!(snapshot.get(Cf::Write, &version).unwrap(), None);
        let view = SnapshotContext {
            key_ranges: vec![single_key_range(&inside)],
            ..SnapshotContext::new(subject.context())
        };
        assert!(stepper.block_on(engine.async_snapshot(view)).is_ok());
    }
}

fn scans_end_with_the_region<E: Engine>(subject: &Subject<E>) {
    let Subject {
        stepper, engine, ..
    } = subject;
    for cf in Cf::DATA {
        let puts = ["d", "g", "m"].map(|name| Modify::Put(cf, key(name), b"v".into()));
        subject.write(WriteData::new(puts.into())).unwrap();
    }
    let bound = |name: &str| (!name.is_empty()).then(|| key(name).into_encoded());
    for (lower, upper, expected) in [
        ("", "", "dgm"),
        ("a", "z", "dgm"),
        ("a", "g", "d"),
        ("g", "z", "gm"),
        ("g", "", "gm"),
        ("", "g", "d"),
        ("a", "b", ""),
        ("a", START, ""),
        (END, "z", ""),
        ("o", "", ""),
    ] {
        // A range that crosses the region boundary is clamped to the region.
        let open = |name| Key::from_encoded(bound(name).unwrap_or_default());
        let view = SnapshotContext {
            key_ranges: vec![(open(lower), open(upper))],
            ..SnapshotContext::new(subject.context())
        };
        let snapshot = stepper.block_on(engine.async_snapshot(view)).unwrap();
        for cf in Cf::DATA {
            let opts = IterOptions {
                lower: bound(lower),
                upper: bound(upper),
                ..IterOptions::default()
            };
            let found = scan(&snapshot, cf, opts);
            assert_eq!(found, expected, "{cf} in [{lower}, {upper})");
        }
    }
    let snapshot = subject.snapshot();
    let mut iter = snapshot.iter(Cf::Default, IterOptions::default()).unwrap();
    assert!(iter.seek(key("a").as_encoded()).unwrap());
    assert_eq!(iter.key(), key("d").as_encoded());
    assert!(iter.seek_for_prev(key("z").as_encoded()).unwrap());
    assert_eq!(iter.key(), key("m").as_encoded());
    assert!(!iter.seek(key(END).as_encoded()).unwrap());
    assert!(!iter.seek_for_prev(key("c").as_encoded()).unwrap());
}

fn writes_outside_are_rejected_entirely<E: Engine>(subject: &Subject<E>) {
    let inside = || Modify::Put(Cf::Default, key("e"), b"v".into());
    for outside in keys_outside_region() {
        for modify in [
            Modify::Put(Cf::Default, outside.clone(), b"v".into()),
            Modify::Delete(Cf::Lock, outside.clone()),
        ] {
            let data = WriteData::new(vec![inside(), modify]);
            not_in_region(subject.write(data), &outside, subject);
        }
    }
    for (start, end, outside) in [
        ("a", "e", "a"),
        ("a", "z", "a"),
        ("e", "o", "o"),
        (END, "o", END),
    ] {
        let range = Modify::DeleteRange(Cf::Default, key(start), key(end));
        let data = WriteData::new(vec![inside(), range]);
        not_in_region(subject.write(data), &key(outside), subject);
    }
    assert_eq!(subject.get(Cf::Default, "e"), None);
    let whole = Modify::DeleteRange(Cf::Default, key(START), key(END));
    subject
        .write(WriteData::new(vec![whole, inside()]))
        .unwrap();
    assert!(subject.get(Cf::Default, "e").is_some());
}

fn an_open_deletion_begins_inside<E: Engine>(subject: &Subject<E>) {
    let open = Key::from_encoded(Vec::new());
    let puts = ["d", "g", "m"].map(|name| Modify::Put(Cf::Default, key(name), b"v".into()));
    subject.write(WriteData::new(puts.into())).unwrap();
    let all = Modify::DeleteRange(Cf::Default, open.clone(), open.clone());
    not_in_region(subject.write(WriteData::new(vec![all])), &open, subject);
    let rest = Modify::DeleteRange(Cf::Default, key("g"), open);
    subject.write(WriteData::new(vec![rest])).unwrap();
    let left = scan(&subject.snapshot(), Cf::Default, IterOptions::default());
    assert_eq!(left, "d");
}
