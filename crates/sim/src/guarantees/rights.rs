//! Changes of ACL users. Once a change is acknowledged, it is in effect on every node.
//!
//! An administrator creates one user after the other, each with keys of its own, and revokes its
//! rights while its clients read and write. It then reads those keys twice, and they must not have
//! changed. It also writes a secret, which the user must never see.

use std::time::Duration;

use kontiki_resp::Reply;
use kontiki_types::{ClusterVersion, Instant};

use super::link::{Link, LinkEvent, Turn};
use crate::invariants::{Checked, Violation};

const CLIENTS: usize = 3;

/// The time between the two reads of a revoked user's keys.
const WATCH_TIME: Duration = Duration::from_millis(1500);

#[derive(Default)]
pub(super) struct RightsClients {
    admin: Link<()>,
    /// The number of the current user.
    user: usize,
    phase: Phase,
    clients: [Link<UserRequest>; CLIENTS],
    /// The last value that any client has written.
    last_value: u64,
}

/// The administrator's current or next request.
#[derive(Default, PartialEq)]
enum Phase {
    #[default]
    Granting,
    /// The user has its rights, and no revocation has been sent.
    Granted,
    Revoking,
    /// The first read after the revocation.
    Revoked,
    /// The second read, with the first one's values and time.
    Watching(Vec<Reply>, Instant),
}

struct UserRequest {
    user: usize,
    is_login: bool,
    /// Whether it was sent after the revocation's acknowledgement.
    is_late: bool,
}

impl RightsClients {
    pub(super) fn tick(&mut self, turn: &mut Turn<'_>) -> Checked {
        for client in 0..CLIENTS {
            self.receive(turn, client)?;
        }
        for event in self.admin.receive(turn) {
            match event {
                LinkEvent::Reply((), Reply::Error(_)) | LinkEvent::Closed(_) => {
                    // A grant with an unknown outcome could follow the revocation.
                    self.user += usize::from(self.phase == Phase::Granting);
                    self.admin.close(turn);
                }
                LinkEvent::Reply((), reply) => self.advance(turn, reply)?,
                LinkEvent::Push(..) => {}
            }
        }
        if turn.is_active {
            (0..CLIENTS).for_each(|client| self.send(turn, client));
            self.administer(turn);
        }
        Ok(())
    }

    fn is_revoked(&self) -> bool {
        matches!(self.phase, Phase::Revoked | Phase::Watching(..))
    }

    fn key(&self, name: impl std::fmt::Display) -> String {
        format!("rights:{}:{name}", self.user)
    }

    fn advance(&mut self, turn: &mut Turn<'_>, reply: Reply) -> Checked {
        self.phase = match (std::mem::take(&mut self.phase), reply) {
            (Phase::Granting, _) => Phase::Granted,
            (Phase::Revoking, _) => Phase::Revoked,
            (Phase::Revoked, Reply::Array(values)) => Phase::Watching(values, turn.cluster.now()),
            (Phase::Watching(before, _), Reply::Array(after)) => {
                // Another workload may flush or evict the keys.
                if before.iter().zip(&after).any(|(old, new)| *new != Reply::Null && old != new) {
                    return Err(self.late(format!("changes its keys from {before:?} to {after:?}")));
                }
                self.user += 1;
                self.clients.iter_mut().for_each(|link| drop(link.close(turn)));
                Phase::Granting
            }
            (phase, _) => phase,
        };
        Ok(())
    }

    fn administer(&mut self, turn: &mut Turn<'_>) {
        if !self.admin.is_idle() || !self.admin.ensure_connected(turn) {
            return;
        }
        let routing = self.admin.node().and_then(|node| turn.cluster.routing_of(node));
        if routing.is_none_or(|it| it.cluster_version() < ClusterVersion::SEVENTH) {
            return;
        }
        let (name, pattern) = (format!("user{}", self.user), format!("~{}", self.key("*")));
        let keys: Vec<String> = (0..2 * CLIENTS).map(|number| self.key(number)).collect();
        let read: Vec<&str> = ["MGET"].into_iter().chain(keys.iter().map(String::as_str)).collect();
        if self.phase == Phase::Granted && turn.is_due(200) {
            self.phase = Phase::Revoking;
        }
        match &self.phase {
            Phase::Granting => {
                let grant = ["ACL", "SETUSER", &name, "on", "nopass", "+@all", &pattern];
                self.admin.send(turn, (), &[&grant]);
            }
            Phase::Revoking => {
                let revocations: [&[&str]; 3] = [
                    &["ACL", "SETUSER", &name, "-@all"],
                    &["ACL", "SETUSER", &name, "resetkeys"],
                    &["ACL", "DELUSER", &name],
                ];
                self.admin.send(turn, (), &[revocations[self.user % 3]]);
            }
            Phase::Revoked => {
                self.admin.send(turn, (), &[&["SET", &self.key("secret"), "secret"], &read]);
            }
            Phase::Watching(_, since) if *since + WATCH_TIME <= turn.cluster.now() => {
                self.admin.send(turn, (), &[&read]);
            }
            Phase::Granted | Phase::Watching(..) => {}
        }
    }

    fn send(&mut self, turn: &mut Turn<'_>, client: usize) {
        if self.phase == Phase::Granting || !self.clients[client].is_idle() || !turn.is_due(600) {
            return;
        }
        let is_login = self.clients[client].node().is_none();
        let request = UserRequest { user: self.user, is_login, is_late: self.is_revoked() };
        self.last_value += 1;
        let (name, value) = (format!("user{}", self.user), self.last_value.to_string());
        let (key, other, secret) =
            (self.key(client), self.key(CLIENTS + client), self.key("secret"));
        let command: &[&str] = match turn.random.below(4) {
            _ if is_login => &["AUTH", &name, "any"],
            0 => &["GET", &secret],
            1 => &["MSET", &key, &value, &other, &value],
            2 => &["EVAL", "return redis.call('SET', KEYS[1], ARGV[1])", "1", &key, &value],
            _ => &["SET", &key, &value],
        };
        if self.clients[client].ensure_connected(turn) {
            self.clients[client].send(turn, request, &[command]);
        }
    }

    fn receive(&mut self, turn: &mut Turn<'_>, client: usize) -> Checked {
        for event in self.clients[client].receive(turn) {
            let LinkEvent::Reply(request, reply) = event else { continue };
            match reply {
                Reply::Error(line) => {
                    let is_denied = line.starts_with(b"NOPERM") || line.starts_with(b"WRONGPASS");
                    if is_denied && request.user == self.user && self.phase == Phase::Granted {
                        let seen = format!("user{} gets {line:?}", self.user);
                        return Err(Violation::new("An acknowledged grant is in effect", seen));
                    }
                    if request.is_login {
                        self.clients[client].close(turn);
                    }
                }
                _ if request.is_login => {}
                Reply::Bulk(_) => return Err(self.late("reads a later write".to_owned())),
                reply if request.is_late => return Err(self.late(format!("gets {reply:?}"))),
                _ => {}
            }
        }
        Ok(())
    }

    fn late(&self, deed: String) -> Violation {
        let seen = format!("after its revocation, user{} {deed}", self.user);
        Violation::new("An acknowledged revocation is in effect", seen)
    }
}
