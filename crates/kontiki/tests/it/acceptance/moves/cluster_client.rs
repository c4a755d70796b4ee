//! Minimal Redis Cluster client, independent of the code under test.
//!
//! Like a stock client, it fetches the slot map, follows `MOVED` and backs off on `TRYAGAIN`.

use anyhow::{Context as _, Result, bail};
use kontiki_testkit::resp::{Client, Reply};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use crate::acceptance::wait;

/// Redirection limit, as in redis-py.
const REDIRECTIONS_MAX: u32 = 16;
/// `TRYAGAIN` backoff, as in redis-py.
const TRY_AGAIN_BACKOFF: Duration = Duration::from_millis(50);

/// Connections to the nodes of a cluster, for keys of one slot.
pub struct ClusterClient {
    slot: u16,
    /// The last known owner of the slot.
    owner: SocketAddr,
    connections: BTreeMap<SocketAddr, Client>,
    /// Counts of `MOVED` and `TRYAGAIN` replies.
    pub moved: u64,
    pub try_again: u64,
}

/// The retry action that an error reply requests.
#[derive(PartialEq, Eq, Debug)]
enum Retry {
    Moved(SocketAddr),
    TryAgain,
}

impl ClusterClient {
    /// Fetches the slot map from `seed`.
    pub fn connect(seed: SocketAddr, slot: u16) -> Result<ClusterClient> {
        let mut client = connection(seed)?;
        let map = client.call(&["CLUSTER", "SLOTS"])?;
        let owner =
            master(&map, slot).with_context(|| format!("no owner for slot {slot}: {map:?}"))?;
        let connections = BTreeMap::from([(seed, client)]);
        Ok(ClusterClient { slot, owner, connections, moved: 0, try_again: 0 })
    }

    /// Sends a command for a key in the slot.
    pub fn call(&mut self, args: &[&str]) -> Result<Reply> {
        let replies = self.call_with_retries(&[args], |replies| parse_retry(replies.first()?))?;
        replies.into_iter().next().context("a reply")
    }

    /// Runs `commands` in `MULTI`/`EXEC`, retrying the whole transaction if it was not executed.
    pub fn transaction(&mut self, commands: &[&[&str]]) -> Result<Reply> {
        let multi: &[&[&str]] = &[&["MULTI"]];
        let exec: &[&[&str]] = &[&["EXEC"]];
        let all = [multi, commands, exec].concat();
        // A redirect while queueing makes EXEC abort. Either way, nothing was executed.
        let mut replies =
            self.call_with_retries(&all, |replies| replies.iter().find_map(parse_retry))?;
        replies.pop().context("a reply to EXEC")
    }

    fn call_with_retries(
        &mut self,
        commands: &[&[&str]],
        retry_for: impl Fn(&[Reply]) -> Option<Retry>,
    ) -> Result<Vec<Reply>> {
        for _ in 0..REDIRECTIONS_MAX {
            let client = match self.connections.entry(self.owner) {
                std::collections::btree_map::Entry::Occupied(found) => found.into_mut(),
                std::collections::btree_map::Entry::Vacant(none) => {
                    none.insert(connection(self.owner)?)
                }
            };
            for command in commands {
                let args: Vec<&[u8]> = command.iter().map(|word| word.as_bytes()).collect();
                client.queue(&args);
            }
            client.flush()?;
            let replies = commands.iter().map(|_| client.read_reply());
            let replies = replies.collect::<std::io::Result<Vec<Reply>>>()?;
            match retry_for(&replies) {
                None => return Ok(replies),
                Some(Retry::Moved(owner)) => {
                    self.moved += 1;
                    self.owner = owner;
                }
                Some(Retry::TryAgain) => {
                    self.try_again += 1;
                    wait::sleep(TRY_AGAIN_BACKOFF);
                }
            }
        }
        bail!("slot {}: redirected {REDIRECTIONS_MAX} times", self.slot)
    }
}

fn connection(owner: SocketAddr) -> Result<Client> {
    let mut client =
        Client::connect(owner).with_context(|| format!("cannot connect to {owner}"))?;
    // Identify like a stock client. Nodes use this to detect clients that follow MOVED.
    client.call(&["CLIENT", "SETINFO", "LIB-NAME", "xtask-cluster"])?;
    Ok(client)
}

fn parse_retry(reply: &Reply) -> Option<Retry> {
    let Reply::Error(line) = reply else { return None };
    let args: Vec<&str> = line.split(' ').collect();
    match args[..] {
        ["MOVED", _, owner] => Some(Retry::Moved(owner.parse().ok()?)),
        ["TRYAGAIN", ..] => Some(Retry::TryAgain),
        _ => None,
    }
}

/// Returns the master of `slot` in a `CLUSTER SLOTS` reply.
fn master(map: &Reply, slot: u16) -> Option<SocketAddr> {
    let Reply::Array(ranges) = map else { return None };
    ranges.iter().find_map(|range| {
        let Reply::Array(parts) = range else { return None };
        let [Reply::Integer(first), Reply::Integer(last), Reply::Array(node), ..] = &parts[..]
        else {
            return None;
        };
        if !(*first..=*last).contains(&i64::from(slot)) {
            return None;
        }
        let [Reply::Bulk(host), Reply::Integer(port), ..] = &node[..] else { return None };
        format!("{}:{port}", String::from_utf8_lossy(host)).parse().ok()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_redirects_and_slot_map() {
        let error = |line: &str| Reply::Error(line.to_string());
        let elsewhere = "127.0.0.1:7003".parse().map(Retry::Moved).ok();
        assert_eq!(parse_retry(&error("MOVED 3 127.0.0.1:7003")), elsewhere);
        assert_eq!(parse_retry(&error("TRYAGAIN slot 3 is on its way")), Some(Retry::TryAgain));
        assert_eq!(parse_retry(&error("EXECABORT it was refused")), None);
        assert_eq!(parse_retry(&Reply::Integer(1)), None);
        let node = Reply::Array(vec![Reply::Bulk(b"127.0.0.1".to_vec()), Reply::Integer(7001)]);
        let range = Reply::Array(vec![Reply::Integer(5), Reply::Integer(9), node]);
        let map = Reply::Array(vec![range]);
        assert_eq!(master(&map, 7), "127.0.0.1:7001".parse().ok());
        assert_eq!(master(&map, 10), None);
    }
}
