//! Two stores with drifting clocks, and messages that are delayed, lost, duplicated and reordered:
//! whenever the first store relies on support, the second store honours it.

use std::time::Duration;

use liveness::{Heartbeat, HeartbeatResponse, Liveness, Settings, Supporter};
use runtime::{Instant, Rng, VirtualClock};

/// The fastest slew of chrony by default. Each clock is slewed down, up or not at all.
const SLEW_MAX_PPM: i32 = 83_334;

enum Message {
    Heartbeat(Heartbeat, Instant),
    HeartbeatResponse(u64, Instant, HeartbeatResponse),
}

struct Pair {
    rng: Rng,
    time: VirtualClock,
    clocks: [VirtualClock; 2],
    stores: [Liveness; 2],
    in_flight: Vec<Message>,
    /// The support that leaders on the first store rely on.
    relied_on: Vec<(HeartbeatResponse, Supporter)>,
    counted: u64,
}

impl Pair {
    fn new(seed: u64) -> Pair {
        let (rng, time) = (Rng::from_seed(seed), VirtualClock::new());
        let clocks = [0, 1].map(|_| time.drifting(SLEW_MAX_PPM * (rng.below(3) as i32 - 1)));
        let stores = [1, 2].map(|id| Liveness::new(id, rng.u64(), Settings::default()));
        stores[0].request_support_from(&[2]);
        Pair {
            rng,
            time,
            clocks,
            stores,
            in_flight: Vec::new(),
            relied_on: Vec::new(),
            counted: 0,
        }
    }

    fn step(&mut self) {
        let [one, two] = &self.stores;
        let [here, there] = [0, 1].map(|it: usize| self.clocks[it].now());
        match self.rng.below(10) {
            0..3 => {
                let heartbeat = one.next_heartbeat(2);
                self.in_flight.push(Message::Heartbeat(heartbeat, here));
            }
            3..8 if !self.in_flight.is_empty() => self.arrive(here, there),
            // The second store checks for expiry at arbitrary times, or never.
            8 => two.expire(there),
            _ => {
                let most = if self.rng.chance(1, 20) { 2_000 } else { 60 };
                let passed = Duration::from_millis(self.rng.below(most));
                self.time.advance(passed);
            }
        }
    }

    fn arrive(&mut self, here: Instant, there: Instant) {
        let place = self.rng.below(self.in_flight.len() as u64) as usize;
        let message = self.in_flight.swap_remove(place);
        let [one, two] = &self.stores;
        match message {
            Message::Heartbeat(heartbeat, sent_at) => {
                let response = two.handle_heartbeat(&heartbeat, there);
                self.in_flight.push(Message::HeartbeatResponse(
                    heartbeat.number,
                    sent_at,
                    response,
                ));
                if self.rng.chance(1, 5) {
                    self.in_flight.push(Message::Heartbeat(heartbeat, sent_at));
                }
            }
            Message::HeartbeatResponse(..) if self.rng.chance(1, 5) => {}
            Message::HeartbeatResponse(number, sent_at, response) => {
                one.record_round_trip(2, number, (sent_at, here), response);
                one.handle_response(2, number, sent_at, sent_at, response);
                one.expire(here);
                if let Some(supporter) = one.supporter(2, response) {
                    self.relied_on.push((response, supporter));
                }
            }
        }
    }

    fn check(&mut self) {
        let [here, there] = [0, 1].map(|it: usize| self.clocks[it].now());
        self.stores[1].expire(there);
        for (support, supporter) in &self.relied_on {
            if supporter.held_at(here) {
                self.counted += 1;
                assert!(
                    self.stores[1].still_supports(1, *support),
                    "{support:?} is relied on but not honoured"
                );
            }
        }
        self.relied_on
            .retain(|(_, supporter)| supporter.held_at(here));
    }
}

#[test]
fn support_is_honoured_while_it_is_relied_on() {
    let mut counted = 0;
    for seed in 0..300 {
        let mut pair = Pair::new(seed);
        for _ in 0..1_000 {
            pair.step();
            pair.check();
        }
        counted += pair.counted;
    }
    assert!(counted > 100_000, "{counted}");
}
