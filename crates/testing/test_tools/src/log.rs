//! Captures the log output of the code under test.

use std::io::{self, Write};
use std::sync::{Arc, Mutex};

/// An in-memory log sink.
#[derive(Clone, Default)]
struct Output(Arc<Mutex<Vec<u8>>>);

impl Write for Output {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.lock().unwrap().write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Returns the lines that `work` logs on this thread. All lines have the same fixed timestamp.
pub fn logged(work: impl FnOnce()) -> String {
    let output = Output::default();
    let config = logger::Config::default();
    let (dispatch, guard) = logger::scoped(&config, Box::new(output.clone()), Arc::new(|| 0));
    tracing::dispatcher::with_default(&dispatch, work);
    drop(guard);
    String::from_utf8(output.0.lock().unwrap().clone()).unwrap()
}
