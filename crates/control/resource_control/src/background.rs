//! Limits the time for which background jobs run on a store's threads.
//!
//! A request belongs to a background job if the last word of its `request_source` is among the job
//! types of its resource group, or of the group `default` if its own has no background settings.
//! Each poll of such a request is timed, and the next one waits until that time is paid for.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{self, Poll, ready};
use std::time::Duration;

use kvproto_core::kvrpcpb::Context;
use kvproto_core::resource_manager::{BackgroundSettings, ResourceGroup};
use parking_lot::{Mutex, RwLock};
use runtime::{Instant, Runtime, Sleep};

/// The percentage of the cores for a group without a utilization limit.
const UTILIZATION_DEFAULT: u64 = 50;
/// Jobs may run this far ahead of their limit, so that short polls need no timer.
const BURST: Duration = Duration::from_millis(10);

/// The limits of one store. Clones share their state.
#[derive(Clone)]
pub struct BackgroundLimits(Arc<Shared>);

struct Shared {
    runtime: Runtime,
    cores: usize,
    has_groups: AtomicBool,
    groups: RwLock<BTreeMap<String, BackgroundSettings>>,
    /// The time at which all polls so far are paid for.
    paid_at: Mutex<Instant>,
}

impl BackgroundLimits {
    /// Returns limits without any group, for a store with this many cores.
    pub fn new(runtime: &Runtime, cores: usize) -> BackgroundLimits {
        BackgroundLimits(Arc::new(Shared {
            runtime: runtime.clone(),
            cores: cores.max(1),
            has_groups: AtomicBool::new(false),
            groups: RwLock::default(),
            paid_at: Mutex::new(runtime.clock.now()),
        }))
    }

    /// Replaces the groups. Running requests keep their limits.
    pub fn set_groups(&self, groups: Vec<ResourceGroup>) {
        let settings = |it: ResourceGroup| Some((it.name, it.background_settings.into_option()?));
        let mut current = self.0.groups.write();
        *current = groups.into_iter().filter_map(settings).collect();
        self.0
            .has_groups
            .store(!current.is_empty(), Ordering::Relaxed);
    }

    /// Returns the groups that have background settings.
    pub fn groups(&self) -> BTreeMap<String, BackgroundSettings> {
        self.0.groups.read().clone()
    }

    /// Returns the throttle of a request.
    pub fn throttle(&self, ctx: &Context) -> Throttle {
        Throttle(self.utilization(ctx).map(|percent| {
            let cores = self.0.cores as f64 * percent as f64 / 100.0;
            Box::new(Pacer {
                shared: Arc::clone(&self.0),
                cores,
                pause: None,
            })
        }))
    }

    fn utilization(&self, ctx: &Context) -> Option<u64> {
        let groups = self
            .0
            .has_groups
            .load(Ordering::Relaxed)
            .then(|| self.0.groups.read())?;
        let name = ctx.get_resource_control_context().get_resource_group_name();
        let settings = groups.get(name).or_else(|| groups.get("default"))?;
        let (_, job_type) = ctx.request_source.rsplit_once('_')?;
        settings
            .job_types
            .iter()
            .any(|it| it == job_type)
            .then_some(match settings.utilization_limit {
                0 => UTILIZATION_DEFAULT,
                percent => percent,
            })
    }
}

struct Pacer {
    shared: Arc<Shared>,
    cores: f64,
    pause: Option<Pin<Box<Sleep>>>,
}

impl Pacer {
    fn charge(&mut self, began: Instant) {
        let runtime = &self.shared.runtime;
        let (mut paid_at, now) = (self.shared.paid_at.lock(), runtime.clock.now());
        *paid_at = (*paid_at).max(began) + (now - began).div_f64(self.cores);
        self.pause =
            (*paid_at > now + BURST).then(|| Box::pin(runtime.timer.sleep_until(*paid_at)));
    }
}

/// Paces one request. The default, like that of a foreground request, never waits.
#[derive(Default)]
pub struct Throttle(Option<Box<Pacer>>);

impl Throttle {
    /// Returns whether the request belongs to a background job.
    pub fn is_background(&self) -> bool {
        self.0.is_some()
    }

    fn poll_pause(&mut self, cx: &mut task::Context<'_>) -> Poll<()> {
        let pause = self.0.as_mut().and_then(|it| it.pause.as_mut());
        pause.map_or(Poll::Ready(()), |it| it.as_mut().poll(cx))
    }

    /// Runs `work` within the limit. It returns only when the last poll is paid for too, which
    /// limits a job of many short requests.
    pub async fn run<T>(mut self, work: impl Future<Output = T>) -> T {
        let mut work = pin!(work);
        let paced = poll_fn(|cx| {
            ready!(self.poll_pause(cx));
            let Some(pacer) = &mut self.0 else {
                return work.as_mut().poll(cx);
            };
            let (began, polled) = (pacer.shared.runtime.clock.now(), work.as_mut().poll(cx));
            pacer.charge(began);
            polled
        });
        let output = paced.await;
        poll_fn(|cx| self.poll_pause(cx)).await;
        output
    }
}

#[cfg(test)]
mod tests {
    use runtime::Stepper;
    use test_case::test_case;

    use super::*;

    #[test_case("", "internal_stats", 5; "default group")]
    #[test_case("other", "external_Select_stats", 5; "falls back to the default group")]
    #[test_case("", "external_br", 1; "job type of another group")]
    #[test_case("own", "external_br", 2; "without a utilization limit")]
    #[test_case("own", "internal_stats", 1; "own settings win")]
    fn a_second_of_work_takes_as_long_as_its_limit_demands(
        group: &str,
        source: &str,
        seconds: u64,
    ) {
        let (stepper, mut ctx) = (Stepper::new(0), Context::default());
        let (limits, began) = (
            BackgroundLimits::new(&stepper.runtime(), 1),
            stepper.clock().now(),
        );
        let groups = [("default", "stats", 20), ("own", "br", 0)].map(|(name, job_type, limit)| {
            let mut group = ResourceGroup::default();
            group.name = name.to_owned();
            group
                .mut_background_settings()
                .job_types
                .push(job_type.to_owned());
            group.mut_background_settings().utilization_limit = limit;
            group
        });
        limits.set_groups(groups.into());
        ctx.mut_resource_control_context().resource_group_name = group.to_owned();
        ctx.request_source = source.to_owned();
        let requests = (0..4).map(|_| {
            let clock = stepper.virtual_clock().clone();
            limits
                .throttle(&ctx)
                .run(async move { clock.advance(Duration::from_millis(250)) })
        });
        stepper.block_on(futures::future::join_all(requests));
        assert_eq!(stepper.clock().now() - began, Duration::from_secs(seconds));
    }
}
