//! Follows the responses of one server: its CPU time, and whether it has gone silent.

use super::figures::Usage;

/// A server that has not responded for this long is taken to have exited. Overload may cost a
/// sample or two.
pub(super) const SILENCE_SECONDS_MAX: f64 = 60.0;

pub(super) struct SampledServer {
    pub(super) status_address: String,
    status: Status,
}

#[derive(Clone, Copy)]
enum Status {
    Responding(Usage),
    Silent {
        seconds: f64,
    },
    /// The monitor has counted an exit, and the server has not responded since.
    Down,
}

impl SampledServer {
    pub(super) fn new(status_address: String) -> SampledServer {
        SampledServer {
            status_address,
            status: Status::Silent { seconds: 0.0 },
        }
    }

    pub(super) fn is_down(&self) -> bool {
        matches!(self.status, Status::Down)
    }

    /// Returns the CPU time since the last sample, or `None` if the server has missed that sample.
    pub(super) fn cpu_seconds_until(&self, usage: Usage) -> Option<f64> {
        let Status::Responding(last) = self.status else {
            return None;
        };

        // A new process counts from zero.
        if usage.started_at == last.started_at {
            Some(usage.cpu_seconds - last.cpu_seconds)
        } else {
            Some(usage.cpu_seconds)
        }
    }

    /// Records the response to a sample of this length.
    pub(super) fn record(&mut self, response: Option<Usage>, sample_seconds: f64) {
        self.status = match (response, self.status) {
            (Some(usage), _) => Status::Responding(usage),
            (None, Status::Responding(_)) => Status::Silent {
                seconds: sample_seconds,
            },
            (None, Status::Silent { seconds }) => Status::Silent {
                seconds: seconds + sample_seconds,
            },
            (None, Status::Down) => Status::Down,
        };
    }

    /// Marks the server as down if it has been silent for this long. Returns whether it has just
    /// become so.
    pub(super) fn mark_down_after(&mut self, silence_seconds: f64) -> bool {
        let is_overdue =
            matches!(self.status, Status::Silent { seconds } if seconds >= silence_seconds);

        if is_overdue {
            self.status = Status::Down;
        }
        is_overdue
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn usage(started_at: u64, cpu_seconds: u64) -> Usage {
        let metrics = json!({
            "process_resident_memory_bytes": 1,
            "process_cpu_seconds_total": cpu_seconds,
            "process_start_time_seconds": started_at,
        });

        Usage::of(&metrics).unwrap()
    }

    #[test]
    fn server_is_marked_down_once_after_a_minute_of_silence() {
        let mut server = SampledServer::new(String::new());
        let mut is_marked_after = |response, seconds| {
            server.record(response, seconds);
            server.mark_down_after(SILENCE_SECONDS_MAX)
        };

        assert!(!is_marked_after(None, 50.0));
        assert!(!is_marked_after(Some(usage(1, 1)), 10.0));

        assert!(!is_marked_after(None, 50.0));
        assert!(is_marked_after(None, 10.0));
        assert!(!is_marked_after(None, 60.0));
    }

    #[test]
    fn cpu_time_spans_one_sample() {
        let mut server = SampledServer::new(String::new());

        server.record(Some(usage(1, 20)), 10.0);
        assert_eq!(server.cpu_seconds_until(usage(1, 25)), Some(5.0));
        assert_eq!(server.cpu_seconds_until(usage(2, 3)), Some(3.0));

        server.record(None, 10.0);
        assert_eq!(server.cpu_seconds_until(usage(1, 30)), None);
    }
}
