//! Bounds on what a get and a commit cost, in counts that no other load on the machine can change.
//!
//! They cover the way from the decoded message to the response, on an engine in memory and without
//! Raft. Raise a bound only for a good reason, and lower it when a change allows that.

use super::*;

const KEY: &[u8] = b"key";

struct Cost {
    allocations: u64,
    /// How often a task was run. In a server, each run after the first is on another thread than
    /// the one before.
    task_runs: usize,
}

/// Sends one request, and returns its cost and its response.
fn measure(world: &World, request: Request) -> (Cost, Response) {
    let message = message([(1, request)]);
    world.requests.unbounded_send(Ok(message)).unwrap();

    let mut task_runs = 0;
    let allocated = allocation_counter::measure(|| {
        while world.stepper.step() {
            task_runs += 1;
        }
    });

    let (mut message, _) = world.received.0.lock().messages.pop().unwrap();
    let response = message.mut_responses().pop().unwrap().cmd.unwrap();

    let cost = Cost {
        allocations: allocated.count_total,
        task_runs,
    };
    (cost, response)
}

fn one_phase_commit(world: &World, start_ts: u64) -> Request {
    let mut request = requests::prewrite([requests::put(KEY, "value")], start_ts);
    request.set_context(world.region.context());
    request.set_try_one_pc(true);
    Request::Prewrite(request)
}

fn get(world: &World, ts: u64) -> Request {
    let mut request = requests::get(KEY, ts);
    request.set_context(world.region.context());
    Request::Get(request)
}

/// Returns a store on which each request has run once, and has set up its metrics and buffers.
fn warm_world() -> World {
    let world = World::new();
    world.put(KEY, b"raw");

    world.send([(1, one_phase_commit(&world, 10))]);
    world.send([(2, get(&world, 20))]);
    world.send([(3, world.raw_get(KEY))]);
    world
}

fn assert_within(cost: &Cost, allocations_max: u64, task_runs_max: usize) {
    assert!(
        cost.allocations <= allocations_max && cost.task_runs <= task_runs_max,
        "{} allocations in {} task runs",
        cost.allocations,
        cost.task_runs
    );
}

#[test]
fn raw_get_stays_within_its_cost() {
    let world = warm_world();

    let (cost, response) = measure(&world, world.raw_get(KEY));

    assert!(matches!(response, Response::RawGet(found) if found.value == b"raw"));
    assert_within(&cost, 9, 1);
}

#[test]
fn get_stays_within_its_cost() {
    let world = warm_world();

    let (cost, response) = measure(&world, get(&world, 30));

    assert!(matches!(response, Response::Get(found) if found.value == b"value"));
    assert_within(&cost, 22, 1);
}

#[test]
fn one_phase_commit_stays_within_its_cost() {
    let world = warm_world();

    let (cost, response) = measure(&world, one_phase_commit(&world, 30));

    assert!(matches!(response, Response::Prewrite(done) if done.one_pc_commit_ts > 30));
    assert_within(&cost, 95, 3);
}
