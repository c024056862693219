//! A pool that is stepped in order: priorities, starvation, and the estimated wait.
//!
//! Each poll of a task takes 1 ms of virtual time, so that queue lengths translate into time.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use runtime::Stepper;
use yatp::{Builder, LEVEL_BOUNDS, Pool, Priority, TaskOptions};

use crate::yield_once;

const MS: Duration = Duration::from_millis(1);

fn in_order(stepper: &Stepper) -> Pool {
    Builder::new("ordered").build_stepped_in_order(stepper)
}

fn of(priority: Priority) -> TaskOptions {
    TaskOptions {
        priority,
        ..TaskOptions::default()
    }
}

/// Spawns a task that needs the given number of polls and records its completion.
fn work(
    stepper: &Stepper,
    pool: &Pool,
    priority: Priority,
    turns: u32,
    ended: &Arc<Mutex<Vec<Priority>>>,
) {
    let (time, ended) = (stepper.virtual_clock().clone(), ended.clone());
    pool.spawn(of(priority), async move {
        time.advance(MS);
        for _ in 1..turns {
            yield_once().await;
            time.advance(MS);
        }
        ended.lock().unwrap().push(priority);
    })
    .unwrap();
}

#[test]
fn high_goes_first_and_low_last() {
    use Priority::{High, Low, Normal};
    for seed in 0..20 {
        let stepper = Stepper::new(seed);
        let (pool, ended) = (in_order(&stepper), Arc::default());
        for priority in [Low, Normal, High, Low, Normal, High] {
            work(&stepper, &pool, priority, 1, &ended);
        }
        assert_eq!(pool.queued(), 6);
        stepper.run_until_stalled();
        // The second pick prefers normal priority, so that high priority does not starve it.
        let order = ended.lock().unwrap().clone();
        assert_eq!(order, [High, Normal, High, Normal, Low, Low], "seed {seed}");
        assert_eq!(pool.queued(), 0);
    }
}

#[test]
fn low_does_not_starve_under_a_constant_load() {
    let stepper = Stepper::new(1);
    let (pool, ended) = (in_order(&stepper), Arc::default());
    work(&stepper, &pool, Priority::Low, 3, &ended);
    let mut turns = 0;
    while !ended.lock().unwrap().contains(&Priority::Low) {
        for priority in [Priority::High, Priority::Normal] {
            work(&stepper, &pool, priority, 1, &ended);
        }
        stepper.step();
        turns += 1;
        assert!(turns < 1000, "three turns of low priority never came");
    }
    // One turn in 64.
    assert!((3 * 60..=3 * 64).contains(&turns), "{turns}");
}

#[test]
fn estimated_wait_counts_the_tasks_ahead() {
    let stepper = Stepper::new(1);
    let (pool, ended) = (in_order(&stepper), Arc::default());
    work(&stepper, &pool, Priority::Normal, 1, &ended);
    assert_eq!(
        pool.estimated_wait(&of(Priority::Low)),
        Duration::ZERO,
        "nothing is known yet"
    );
    stepper.run_until_stalled();
    assert_eq!(
        pool.estimated_wait(&of(Priority::Low)),
        Duration::ZERO,
        "nothing waits"
    );
    for (priority, count) in [
        (Priority::High, 2),
        (Priority::Normal, 5),
        (Priority::Low, 10),
    ] {
        for _ in 0..count {
            work(&stepper, &pool, priority, 1, &ended);
        }
    }
    let waits =
        [Priority::High, Priority::Normal, Priority::Low].map(|p| pool.estimated_wait(&of(p)));
    assert_eq!(waits, [2 * MS, 7 * MS, 17 * MS]);
    stepper.run_until_stalled();
    assert_eq!(pool.estimated_wait(&of(Priority::Low)), Duration::ZERO);
}

#[test]
fn long_tasks_do_not_delay_short_tasks() {
    let stepper = Stepper::new(1);
    let (pool, ended) = (in_order(&stepper), Arc::default());
    let long = TaskOptions {
        is_long: true,
        ..TaskOptions::default()
    };
    let short = of(Priority::Normal);
    work(&stepper, &pool, Priority::Normal, 1, &ended);
    stepper.run_until_stalled();
    for _ in 0..10 {
        let time = stepper.virtual_clock().clone();
        pool.spawn(long, async move { time.advance(MS) }).unwrap();
    }
    // This also holds once their start rate is known.
    for waiting in [10, 9, 8] {
        let waits = [short, long].map(|options| pool.estimated_wait(&options));
        assert_eq!(waits, [Duration::ZERO, waiting * MS]);
        assert_eq!(pool.queued_before(&short), 0);
        assert!(stepper.step());
    }
}

/// Returns the maximum number of started, unfinished tasks among 10 tasks of 3 polls each. Each
/// poll exceeds the bound of the first level.
fn half_done(is_long: bool) -> usize {
    let stepper = Stepper::new(1);
    let pool = in_order(&stepper);
    let options = TaskOptions {
        is_long,
        ..TaskOptions::default()
    };
    let begun: Arc<Mutex<(usize, usize)>> = Arc::default();
    for _ in 0..10 {
        let (time, begun) = (stepper.virtual_clock().clone(), begun.clone());
        let work = async move {
            {
                let (now, most) = &mut *begun.lock().unwrap();
                *now += 1;
                *most = (*most).max(*now);
            }
            for _ in 0..2 {
                time.advance(LEVEL_BOUNDS[0]);
                yield_once().await;
            }
            begun.lock().unwrap().0 -= 1;
        };
        pool.spawn(options, work).unwrap();
    }
    stepper.run_until_stalled();
    let (now, most) = *begun.lock().unwrap();
    assert_eq!(now, 0);
    most
}

#[test]
fn long_tasks_do_not_overtake_each_other() {
    assert_eq!(half_done(true), 1);
    // A task not marked as long is overtaken by any task that may be short.
    assert!(half_done(false) > 3);
}

#[test]
fn started_task_runs_first_even_after_waiting() {
    let stepper = Stepper::new(1);
    let (pool, ended) = (in_order(&stepper), Arc::default());
    let (go, gone) = futures::channel::oneshot::channel::<()>();
    let notes: Arc<Mutex<Vec<Priority>>> = Arc::clone(&ended);
    let waits = async move {
        let _ = gone.await;
        notes.lock().unwrap().push(Priority::High);
    };
    pool.spawn(TaskOptions::default(), waits).unwrap();
    stepper.run_until_stalled();
    for _ in 0..5 {
        work(&stepper, &pool, Priority::Normal, 1, &ended);
    }
    go.send(()).unwrap();
    stepper.run_until_stalled();
    assert_eq!(ended.lock().unwrap()[0], Priority::High);
}

#[test]
fn shutdown_empties_the_queue() {
    let stepper = Stepper::new(1);
    let (pool, ended) = (in_order(&stepper), Arc::default());
    for _ in 0..3 {
        work(&stepper, &pool, Priority::Normal, 2, &ended);
    }
    stepper.step();
    pool.shutdown();
    assert_eq!((pool.queued(), pool.unfinished()), (0, 0));
    stepper.run_until_stalled();
    assert!(ended.lock().unwrap().is_empty());
}
