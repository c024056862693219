//! The metrics that every request updates, kept by thread.
//!
//! Finding a series by its labels takes a lock, and a counter is a cache line that all threads
//! write. So each thread remembers its series, and a busy one adds to a counter in batches. A
//! scrape first adds what is outstanding, so it is exact.

use std::sync::Arc;

use crossbeam::utils::CachePadded;
use parking_lot::Mutex;
use prometheus::core::{Collector, Desc};
use prometheus::proto::MetricFamily;
use prometheus::{Histogram, HistogramVec, IntCounter, IntCounterVec, Opts};
use thread_local::ThreadLocal;

/// A thread is busy once it has made this many updates of a series since the last scrape. A batch
/// has as many.
const BATCH_UPDATES: u64 = 1024;

type Labels<const N: usize> = [&'static str; N];
type SeriesList<T, const N: usize> = Mutex<Vec<(Labels<N>, T)>>;

/// A `T` for each thread and series.
struct ByThread<T: Send, const N: usize>(ThreadLocal<CachePadded<SeriesList<T, N>>>);

impl<T: Send, const N: usize> ByThread<T, N> {
    fn update(&self, labels: Labels<N>, create: impl FnOnce() -> T, update: impl FnOnce(&mut T)) {
        let mut series = self.0.get_or_default().lock();

        // Labels are constants. One with two addresses merely gets two entries.
        let is_same =
            |known: &Labels<N>| (0..N).all(|index| std::ptr::eq(known[index], labels[index]));
        let position = series.iter().position(|(known, _)| is_same(known));

        let position = position.unwrap_or_else(|| {
            series.push((labels, create()));
            series.len() - 1
        });
        let (_, entry) = &mut series[position];
        update(entry);
    }
}

struct BatchedCounter {
    shared: IntCounter,
    outstanding: u64,
    updates_since_scrape: u64,
}

impl BatchedCounter {
    fn add(&mut self, count: u64) {
        self.outstanding += count;
        self.updates_since_scrape += 1;

        let updates = self.updates_since_scrape;
        if updates < BATCH_UPDATES || updates.is_multiple_of(BATCH_UPDATES) {
            self.flush();
        }
    }

    fn flush(&mut self) {
        self.shared.inc_by(std::mem::take(&mut self.outstanding));
    }
}

/// Counters with `N` labels. Clones share their state.
#[derive(Clone)]
pub(crate) struct ThreadCounters<const N: usize> {
    /// Between two scrapes, it lacks up to one batch of each busy thread.
    pub(crate) shared: IntCounterVec,
    threads: Arc<ByThread<BatchedCounter, N>>,
}

impl<const N: usize> ThreadCounters<N> {
    pub(crate) fn register(name: &str, help: &str, labels: Labels<N>) -> Self {
        let counters = ThreadCounters {
            shared: IntCounterVec::new(Opts::new(name, help), &labels)
                .expect("the names are valid"),
            threads: Arc::new(ByThread(ThreadLocal::new())),
        };

        prometheus::register(Box::new(counters.clone())).expect("a series is registered once");
        counters
    }

    pub(crate) fn add(&self, labels: Labels<N>, count: u64) {
        let create = || BatchedCounter {
            shared: self.shared.with_label_values(&labels),
            outstanding: 0,
            updates_since_scrape: 0,
        };

        self.threads
            .update(labels, create, |counter| counter.add(count));
    }
}

impl<const N: usize> Collector for ThreadCounters<N> {
    fn desc(&self) -> Vec<&Desc> {
        self.shared.desc()
    }

    fn collect(&self) -> Vec<MetricFamily> {
        for series in &self.threads.0 {
            for (_, counter) in series.lock().iter_mut() {
                counter.flush();
                counter.updates_since_scrape = 0;
            }
        }

        self.shared.collect()
    }
}

/// Histograms with one label, which a thread finds without a shared lock.
pub(crate) struct ThreadHistograms {
    shared: HistogramVec,
    threads: ByThread<Histogram, 1>,
}

impl ThreadHistograms {
    pub(crate) fn of(shared: &HistogramVec) -> ThreadHistograms {
        ThreadHistograms {
            shared: shared.clone(),
            threads: ByThread(ThreadLocal::new()),
        }
    }

    pub(crate) fn observe(&self, label: &'static str, value: f64) {
        let find = || self.shared.with_label_values(&[label]);

        self.threads
            .update([label], find, |histogram| histogram.observe(value));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scrape_includes_the_unfinished_batches_of_all_threads() {
        let counters = ThreadCounters::register("batched_total", "A test.", ["type"]);
        let count_of = |label| counters.shared.with_label_values(&[label]).get();

        std::thread::scope(|scope| {
            scope.spawn(|| (0..BATCH_UPDATES + 7).for_each(|_| counters.add(["busy"], 2)));
            counters.add(["quiet"], 3);
        });
        assert_eq!(count_of("quiet"), 3);

        prometheus::gather();
        assert_eq!(count_of("busy"), 2 * (BATCH_UPDATES + 7));
    }
}
