//! Append workload: each clerk appends a sequence of tokens to its own key.

use std::time::Duration;

use kontiki_types::NodeId;

use super::{Clerk, Event, Service};
use crate::invariants::{Checked, Violation};
use crate::labs::fails;

/// The appending clerks and their expected values.
pub(in crate::labs) struct Appenders {
    clerks: Vec<Clerk>,
    /// Each key's expected value, including the append in flight.
    values: Vec<String>,
    append_counts: Vec<u64>,
    is_running: bool,
}

impl Appenders {
    /// Starts `count` appenders.
    ///
    /// # Errors
    /// As [`Service::send`].
    pub(in crate::labs) fn new(service: &mut Service, count: usize) -> Result<Self, Violation> {
        let clerks: Vec<Clerk> = (0..count).map(|_| service.clerk()).collect();
        let mut appenders = Self {
            values: vec![String::new(); clerks.len()],
            append_counts: vec![0; clerks.len()],
            clerks,
            is_running: true,
        };
        for index in 0..appenders.clerks.len() {
            appenders.append(service, index)?;
        }
        Ok(appenders)
    }

    /// Runs the workload for `time`.
    ///
    /// # Errors
    /// As [`Service::next_event`].
    pub(in crate::labs) fn run(&mut self, service: &mut Service, time: Duration) -> Checked {
        let end = service.cluster.now() + time;
        while let Some(event) = service.next_event(end)? {
            match event {
                Event::Done(done) => {
                    let pause = service.cluster.random().between(1, 20);
                    service.set_timer(Duration::from_millis(pause), done.clerk.number());
                }
                Event::Wake(number) => {
                    let index = self.clerks.iter().position(|clerk| clerk.number() == number);
                    if let (Some(index), true) = (index, self.is_running) {
                        self.append(service, index)?;
                    }
                }
            }
        }
        Ok(())
    }

    /// Stops the workload and waits for the outstanding replies.
    ///
    /// # Errors
    /// A reply takes over a minute.
    pub(in crate::labs) fn stop(&mut self, service: &mut Service) -> Checked {
        self.is_running = false;
        let end = service.cluster.now() + Duration::from_secs(60);
        while self.clerks.iter().any(|&clerk| service.is_busy(clerk)) {
            if service.cluster.now() >= end {
                return fails("some append is not answered within a minute".to_owned());
            }
            self.run(service, Duration::from_millis(50))?;
        }
        self.run(service, Duration::from_millis(50))
    }

    /// Resumes the workload.
    ///
    /// # Errors
    /// As [`Service::send`].
    pub(in crate::labs) fn resume(&mut self, service: &mut Service) -> Checked {
        self.is_running = true;
        (0..self.clerks.len()).try_for_each(|index| self.append(service, index))
    }

    fn append(&mut self, service: &mut Service, index: usize) -> Checked {
        self.append_counts[index] += 1;
        let token = format!("x {index} {} y", self.append_counts[index]);
        self.values[index].push_str(&token);
        service.send(self.clerks[index], &[b"APPEND", key(index).as_bytes(), token.as_bytes()])
    }

    /// Reads all keys through `nodes`, and checks that every token appears once and in order.
    ///
    /// # Errors
    /// A token is missing or duplicated.
    pub(in crate::labs) fn check(&self, service: &mut Service, nodes: &[NodeId]) -> Checked {
        let reader = service.clerk_for(nodes);
        for (index, value) in self.values.iter().enumerate() {
            let read = service.get(reader, &key(index))?;
            let common_prefix =
                read.iter().zip(value.as_bytes()).take_while(|(a, b)| a == b).count();
            demand!(
                read == value.as_bytes(),
                "the key of appender {index} has {} bytes and not {}, and the first \
                 {common_prefix} are right",
                read.len(),
                value.len()
            );
        }
        Ok(())
    }

    /// Returns the lowest number of appends by any clerk.
    pub(in crate::labs) fn min_appends(&self) -> u64 {
        self.append_counts.iter().copied().min().unwrap_or(0)
    }
}

fn key(index: usize) -> String {
    format!("appender-{index}")
}
