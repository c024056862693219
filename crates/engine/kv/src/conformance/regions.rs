//! Region splits, if the engine supports them, and range destruction.

use engine_traits::{Cf, IterOptions};
use kvproto_core::metapb;
use runtime::Stepper;
use txn_types::Key;

use super::contexts::rejected_everywhere;
use super::{END, START, Subject, key, put, rejected, scan};
use crate::{Engine, LocalRegion, Modify, Snapshot as _, WriteData};

pub(super) fn run<E: Engine>(make: &impl Fn(&Stepper, &LocalRegion) -> E) {
    split_regions_cover_the_parent_range(&Subject::new(make, 1));
    split_key_outside_the_region_is_rejected(&Subject::new(make, 2));
    a_destroyed_range_is_empty(&Subject::new(make, 3));
}

const NAMES: [&str; 5] = [START, "f", "g", "j", "m"];

fn fill<E: Engine>(subject: &Subject<E>) {
    for cf in Cf::DATA {
        let puts = NAMES.map(|name| Modify::Put(cf, key(name), b"v".into()));
        subject.write(WriteData::new(puts.into())).unwrap();
    }
}

fn split<E: Engine>(subject: &Subject<E>, keys: &[&str]) -> Vec<metapb::Region> {
    let keys = keys.iter().map(|name| key(name)).collect();
    let split = subject.engine.split_region(subject.context(), keys);
    subject.stepper.block_on(split).unwrap()
}

fn split_regions_cover_the_parent_range<E: Engine>(subject: &Subject<E>) {
    fill(subject);
    let before = subject.snapshot();
    let parts = split(subject, &["g", "j"]);
    let all = |snapshot: &E::Snap| scan(snapshot, Cf::Default, IterOptions::default());
    assert_eq!(all(&before), "dfgjm");
    let (Some(first), Some(last)) = (parts.first(), parts.last()) else {
        return;
    };
    assert_eq!(first.get_start_key(), key(START).as_encoded());
    assert_eq!(last.get_end_key(), key(END).as_encoded());
    for pair in parts.windows(2) {
        assert_eq!(pair[0].get_end_key(), pair[1].get_start_key());
    }
    if parts.len() == 1 {
        subject.write(put("e", "v")).unwrap();
        return;
    }
    for error in rejected_everywhere(subject, &subject.context(), "the epoch before the split") {
        assert!(error.has_epoch_not_match(), "{error:?}");
    }
    for part in &parts {
        let ctx = subject.context_of(part);
        subject.wait_for_leader(&ctx);
        let is_inside = |name: &&str| {
            let key = key(name).into_encoded();
            *part.get_start_key() <= *key && *key < *part.get_end_key()
        };
        let (inside, outside): (Vec<_>, Vec<_>) = NAMES.into_iter().partition(is_inside);
        let snapshot = subject.snapshot_as(ctx.clone()).unwrap();
        assert_eq!(all(&snapshot), inside.concat());
        for name in outside {
            let read = rejected(snapshot.get(Cf::Default, &key(name)), name);
            assert!(read.has_key_not_in_region(), "{read:?}");
            let write = rejected(subject.write_as(ctx.clone(), put(name, "lost")), name);
            assert!(write.has_key_not_in_region(), "{write:?}");
        }
        // A scan ends with its region, even if the store has more data.
        let start = Key::from_encoded_slice(part.get_start_key());
        let open = Key::from_encoded(Vec::new());
        let deletion = Modify::DeleteRange(Cf::Default, start, open);
        let deletion = WriteData::new(vec![deletion]);
        subject.write_as(ctx.clone(), deletion).unwrap();
        assert_eq!(all(&subject.snapshot_as(ctx).unwrap()), "");
    }
}

fn split_key_outside_the_region_is_rejected<E: Engine>(subject: &Subject<E>) {
    assert!(split(subject, &[]).len() <= 1);
    assert!(split(subject, &[START]).len() <= 1);
    let keys = vec![key("g"), key(END)];
    let splitting = subject.engine.split_region(subject.context(), keys);
    match subject.stepper.block_on(splitting) {
        // The engine neither reports nor splits its regions.
        Ok(parts) => assert_eq!(parts, []),
        Err(error) => {
            let error = rejected::<()>(Err(error), "a key of another region");
            assert!(error.has_key_not_in_region(), "{error:?}");
        }
    }
    subject.write(put("e", "v")).unwrap();
}

fn a_destroyed_range_is_empty<E: Engine>(subject: &Subject<E>) {
    fill(subject);
    for _ in 0..2 {
        let destroyed = subject.engine.destroy_range(key("f"), key("j"), None);
        subject.stepper.block_on(destroyed).unwrap();
        for cf in Cf::DATA {
            let left = scan(&subject.snapshot(), cf, IterOptions::default());
            assert_eq!(left, "djm", "{cf}");
        }
    }
    subject.write(put("g", "new")).unwrap();
    assert!(subject.get(Cf::Default, "g").is_some());
}
