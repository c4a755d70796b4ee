//! The 2025 lock suite: mutual exclusion with a lock built from the store's commands.
//!
//! A client acquires the lock with `SET NX`, a unique token and a TTL. It releases the lock with a
//! transaction that deletes the key only if its version is unchanged. A client whose lock has
//! expired thus cannot release the next holder's lock.

use std::time::Duration;

use bytes::Bytes;
use kontiki_commands::command::keys::Del;
use kontiki_commands::command::{Parsed, Read, Write};
use kontiki_values::Reply;

use super::store::{Clerk, Done, Event, Service, config};
use super::{Lab, fails, lab};
use crate::invariants::Checked;

/// The suite's scenarios.
pub(super) const SUITE: &[Lab] = &[
    lab(
        "lab-lock-one-client-reliable",
        "1 client acquires and releases the lock for 2 s",
        |seed| run(1, false, seed),
    ),
    lab("lab-lock-many-clients-reliable", "10 clients for 2 s, and never two holders", |seed| {
        run(10, false, seed)
    }),
    lab("lab-lock-one-client-unreliable", "1 client for 2 s, unreliable", |seed| {
        run(1, true, seed)
    }),
    lab("lab-lock-many-clients-unreliable", "10 clients for 2 s, unreliable", |seed| {
        run(10, true, seed)
    }),
];

const LOCK: &str = "lock";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Client {
    Idle,
    Acquiring,
    ReadingVersion,
    Holding(u64),
    Releasing,
}

fn run(clients: usize, unreliable: bool, seed: u64) -> Checked {
    let mut service = Service::new(config(3), seed);
    service.leader()?;
    if unreliable {
        service.make_unreliable();
    }
    let clerks: Vec<Clerk> = (0..clients).map(|_| service.clerk()).collect();
    let mut states = vec![Client::Idle; clients];
    let mut holder = None;
    let mut acquisitions = 0;
    let end = service.cluster.now() + Duration::from_secs(2);
    for index in 0..clients {
        service.set_timer(Duration::ZERO, index as u64);
    }
    loop {
        // A lost message can cost a clerk its attempt timeout of 1 s, so 2 s guarantee no progress.
        let is_finished = service.cluster.now() >= end && acquisitions >= 3;
        if is_finished && states.iter().all(|&state| state == Client::Idle) {
            break;
        }
        let limit = end + Duration::from_secs(30);
        let Some(event) = service.next_event(limit)? else {
            return fails(format!("{states:?} and {acquisitions} acquisitions after 32 s"));
        };
        match event {
            Event::Wake(index) => {
                let index = index as usize;
                states[index] = match states[index] {
                    Client::Idle if is_finished => Client::Idle,
                    Client::Idle => {
                        let token = format!("client-{index}");
                        let words = ["SET", LOCK, &token, "NX", "PX", "30000"];
                        service.send(clerks[index], &words.map(str::as_bytes))?;
                        Client::Acquiring
                    }
                    Client::Holding(version) => {
                        holder = None;
                        service.send_command(clerks[index], release(version));
                        Client::Releasing
                    }
                    state => return fails(format!("client {index} wakes up in state {state:?}")),
                };
            }
            Event::Done(done) => {
                let index = clerks.iter().position(|&clerk| clerk == done.clerk).unwrap_or(0);
                states[index] = match states[index] {
                    Client::Acquiring if done.reply == Reply::Ok => {
                        // The client holds the lock from the time of the reply.
                        demand!(holder.is_none(), "{holder:?} and {index} both hold the lock");
                        holder = Some(index);
                        acquisitions += 1;
                        let key = Bytes::from_static(LOCK.as_bytes());
                        let read = Parsed::Read(Read::GetWithVersion { key });
                        service.send_command(clerks[index], read);
                        Client::ReadingVersion
                    }
                    Client::Acquiring => {
                        pause(&mut service, index);
                        Client::Idle
                    }
                    Client::ReadingVersion => {
                        let version = version_of(&done, index)?;
                        pause(&mut service, index);
                        Client::Holding(version)
                    }
                    Client::Releasing => {
                        demand!(
                            matches!(done.reply, Reply::Array(_)),
                            "client {index} held the lock, and its release gives {:?}",
                            done.reply
                        );
                        pause(&mut service, index);
                        Client::Idle
                    }
                    state => {
                        return fails(format!("client {index} gets a reply in state {state:?}"));
                    }
                };
            }
        }
    }
    Ok(())
}

fn release(version: u64) -> Parsed {
    let key = Bytes::from_static(LOCK.as_bytes());
    let delete = Del { keys: vec![key.clone()] }.into();
    Parsed::Write(Write::Transaction { compare: vec![(key, version)], commands: vec![delete] })
}

/// Returns the lock key's version, checking that the key holds the client's own token.
fn version_of(done: &Done, index: usize) -> Result<u64, crate::invariants::Violation> {
    if let Reply::Array(items) = &done.reply
        && let [Reply::Bulk(token), Reply::Integer(version)] = items.as_slice()
        && *token == format!("client-{index}").as_bytes()
    {
        return Ok(version.unsigned_abs());
    }
    fails(format!("client {index} holds the lock and reads {:?}", done.reply))
}

fn pause(service: &mut Service, index: usize) {
    let time = service.cluster.random().between(1, 10);
    service.set_timer(Duration::from_millis(time), index as u64);
}
