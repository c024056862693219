//! Ends the process when any thread panics.
//!
//! A panic unwinds only its own thread or task. A server that has lost its Raft thread that way
//! would still report ready, so neither PD nor a supervisor would replace it.

use std::cell::Cell;
use std::panic::{self, AssertUnwindSafe};

thread_local! {
    static IS_EXPECTED: Cell<bool> = const { Cell::new(false) };
}

/// Aborts the process after any panic outside [`catch_expected_panic`], even one that the code
/// would catch. The panic hook that is installed now runs first, and only for such a panic.
///
/// The hook belongs to the process, so only a `main` function should call this.
pub fn abort_on_panic() {
    let report = panic::take_hook();
    panic::set_hook(Box::new(move |info| {
        if !IS_EXPECTED.get() {
            report(info);
            std::process::abort();
        }
    }));
}

/// Calls a library that reports some errors by panicking. The caller must handle such a panic as an
/// error, which includes logging it; [`abort_on_panic`] does not apply to it.
///
/// # Errors
///
/// Returns the payload of the panic.
pub fn catch_expected_panic<T>(call: impl FnOnce() -> T) -> std::thread::Result<T> {
    let before = IS_EXPECTED.replace(true);
    let result = panic::catch_unwind(AssertUnwindSafe(call));
    IS_EXPECTED.set(before);
    result
}

#[cfg(test)]
mod tests {
    use std::os::unix::process::ExitStatusExt as _;
    use std::process::Command;

    use super::*;
    use crate::Runtime;

    const IN_CHILD: &str = "PANICS_TEST_IN_CHILD";
    const SIGABRT: i32 = 6;

    #[test]
    fn only_an_unexpected_panic_aborts_the_process() {
        if std::env::var_os(IN_CHILD).is_some() {
            abort_on_panic();
            catch_expected_panic(|| panic!("first, expected")).unwrap_err();
            let runtime = Runtime::system("child", 1).unwrap();
            let task = runtime
                .spawner
                .spawn_dedicated("task", async { panic!("second, fatal") });
            let _: Result<(), _> = futures::executor::block_on(task);
            return;
        }
        let name = "panics::tests::only_an_unexpected_panic_aborts_the_process";
        let mut child = Command::new(std::env::current_exe().unwrap());
        let output = child
            .args([name, "--nocapture"])
            .env(IN_CHILD, "1")
            .output()
            .unwrap();
        let stderr = String::from_utf8_lossy(&output.stderr);
        assert_eq!(output.status.signal(), Some(SIGABRT), "{stderr}");
        assert!(stderr.contains("second, fatal"), "{stderr}");
        assert!(!stderr.contains("first, expected"), "{stderr}");
    }
}
