//! Measures how much memory a closure allocates on the current thread.

use tikv_jemalloc_ctl::thread::{ThreadLocal, allocatedp};

#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

thread_local! {
    /// jemalloc's counter of the bytes that this thread has allocated. It never decreases.
    static COUNTER: Option<ThreadLocal<u64>> = allocatedp::read().ok();
}

#[allow(unsafe_code, reason = "reads a counter of jemalloc")]
fn so_far() -> u64 {
    let Some(counter) = COUNTER.with(|counter| *counter) else {
        return 0;
    };

    // SAFETY: the counter lives until its thread exits, and no destructor of a thread measures.
    unsafe { counter.get() }
}

/// Runs `work` and counts the bytes that it allocated, including those that it freed again.
pub(crate) fn counted<T>(work: impl FnOnce() -> T) -> (T, u64) {
    let before = so_far();
    let outcome = work();
    (outcome, so_far() - before)
}

/// Runs `work`, which decodes `len` bytes, and asserts that it allocates in proportion to `len`,
/// whatever lengths the input claims.
pub(crate) fn bounded_by<T>(len: usize, work: impl FnOnce() -> T) -> T {
    /// The allowance per input byte. A vector grows by doubling, and a decoded element is larger
    /// than its shortest encoding: in our records, one byte can decode to a vector of three words.
    const PER_BYTE: u64 = 256;
    /// The allowance for errors and other allocations that do not depend on the input.
    const FIXED: u64 = 16 << 10;
    let (outcome, bytes) = counted(work);
    let allowed = FIXED + PER_BYTE * len as u64;
    assert!(
        bytes <= allowed,
        "{len} bytes made it allocate {bytes}, more than {allowed}"
    );
    outcome
}

#[cfg(test)]
mod tests {
    use super::counted;

    #[test]
    fn allocations_are_counted() {
        let (kept, bytes) = counted(|| vec![1u8; 100_000]);
        assert!((100_000..200_000).contains(&bytes), "{bytes}");
        let ((), bytes) = counted(|| drop(kept));
        assert_eq!(bytes, 0);
    }
}
