//! Commands on separate threads, in several hundred interleavings of their slot accesses.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use interleave::{AtomicUsize, Thread};
use runtime::Rng;

use super::Latches;

const COMMANDS: u64 = 4;
const THREADS: u64 = 3;
const KEYS: &[&[u8]] = &[b"a", b"b", b"c", b"d", b"e", b"f"];

/// Acquires and releases the latches of random keys. `owners` counts the commands that believe they
/// own the latch of a key.
fn work(latches: &Latches<Arc<AtomicUsize>>, owners: &[AtomicUsize], thread: u64, rng: &Rng) {
    for command in 0..COMMANDS {
        let id = thread * COMMANDS + command;
        let mine: Vec<_> = (0..KEYS.len()).filter(|_| rng.chance(1, 2)).collect();
        let mut set = latches.set_for(mine.iter().map(|key| KEYS[*key]));
        let woken = Arc::new(AtomicUsize::new(0));
        while !latches.acquire(&mut set, id, || woken.clone()) {
            // A lost wake-up spins here forever.
            while woken.load(Ordering::SeqCst) == 0 {}
            woken.store(0, Ordering::SeqCst);
        }
        for key in &mine {
            assert_eq!(owners[*key].fetch_add(1, Ordering::SeqCst), 0);
        }
        for key in &mine {
            owners[*key].fetch_sub(1, Ordering::SeqCst);
        }
        for next in latches.release(&mut set, id) {
            next.store(1, Ordering::SeqCst);
        }
    }
}

#[test]
fn latch_has_one_owner_and_every_command_acquires_it() {
    for seed in 0..300 {
        let latches = Latches::new(2);
        let owners: Vec<_> = KEYS.iter().map(|_| AtomicUsize::new(0)).collect();
        let threads = (0..THREADS).map(|thread| {
            let rng = Rng::from_seed(seed << 8 | thread);
            let (latches, owners) = (&latches, &owners);
            Box::new(move || work(latches, owners, thread, &rng)) as Thread<'_>
        });
        interleave::run(seed, threads.collect());
        assert_eq!(latches.slots_in_use(), 0);
    }
}
