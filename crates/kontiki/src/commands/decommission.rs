//! `kontiki cluster remove-node` and `resize`.
//!
//! The cluster completes a removal by itself. The commands wait only for the operator's benefit.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use kontiki_client::blocking::Client;
use kontiki_client::{AddNode, Change, DrainNode, Error, ForgetNode, Reason};
use kontiki_terminal::progress::print_stderr;
use kontiki_terminal::{Connector, client_error};
use serde_json::json;

use crate::cli::ReshapeArgs;
use crate::commands::reshard;

/// The time for which a removal in progress may go without news, as during an election.
const OUTAGE_MAX: Duration = Duration::from_secs(60);
const RETRY_INTERVAL: Duration = Duration::from_millis(200);

/// Moves a node's replicas away, and removes it from the cluster.
pub(crate) fn remove_node(id: u64, options: &ReshapeArgs) -> Result<()> {
    remove(&connect_to_staying(&options.address.connector()?, |node| node != id)?, id, options)
}

/// Removes the nodes with an id above `size`, and lets the removed ones up to it return.
pub(crate) fn resize(size: u64, options: &ReshapeArgs) -> Result<()> {
    let client = connect_to_staying(&options.address.connector()?, |node| node <= size)?;
    let status = client.cluster_status().map_err(client_error)?;
    let known: Vec<u64> = status.nodes.iter().map(|node| node.id).collect();
    let surplus: Vec<u64> = known.iter().copied().filter(|id| *id > size).collect();
    if !surplus.is_empty() {
        client.check_removal(surplus.clone()).map_err(client_error)?;
    }
    for node in (1..=size).filter(|id| !known.contains(id)) {
        match client.reshape(Change::AddNode(AddNode { node })) {
            // An id that was never removed needs no permission.
            Ok(_) | Err(Error::NotApplied { .. }) => {}
            Err(error) => return Err(client_error(error)),
        }
    }
    surplus.iter().rev().try_for_each(|id| remove(&client, *id, options))?;
    if !options.json && !options.no_wait {
        println!("resized: no node with an id above {size} is left");
    }
    Ok(())
}

/// Connects to a node that outlives the command.
fn connect_to_staying(connector: &Connector, stays: impl Fn(u64) -> bool) -> Result<Client> {
    let status = connector.cluster_status()?;
    if stays(status.node) {
        return connector.admin_client();
    }
    let other = status.nodes.iter().find(|node| node.alive && stays(node.id));
    connector.at(&other.context("no running node would remain")?.grpc).admin_client()
}

fn remove(client: &Client, node: u64, options: &ReshapeArgs) -> Result<()> {
    let forget = || client.reshape(Change::Forget(ForgetNode { node }));
    let mut progress: Option<(String, Instant)> = None;
    let response = loop {
        match forget() {
            Ok(response) => break Some(response),
            Err(Error::Unknown { reason: Reason::Timeout, message })
                if message.contains("is leaving") =>
            {
                if progress.as_ref().is_none_or(|(last, _)| *last != message) {
                    print_stderr(format_args!("{message}"));
                }
                if options.no_wait {
                    return Ok(());
                }
                progress = Some((message, Instant::now()));
            }
            // Below cluster version 4, the command drains the node itself.
            Err(error) if error.to_string().contains("drain it first") => {
                ensure!(
                    !options.no_wait,
                    "remove-node must wait until the node is drained\nhint: run `kontiki cluster \
                     drain --no-wait` now, and remove-node later"
                );
                reshard::run(Change::Drain(DrainNode { node }), options)?;
                forget().map_err(client_error)?;
                break None;
            }
            Err(error) => match &progress {
                None => return Err(client_error(error)),
                Some((_, at)) if at.elapsed() < OUTAGE_MAX => std::thread::sleep(RETRY_INTERVAL),
                Some(_) => bail!(
                    "stopped waiting: {error}\nhint: the removal continues; repeat the command to \
                     wait for it"
                ),
            },
        }
    };
    match (options.json, response) {
        (false, _) => println!("node {node} is removed"),
        (true, Some(it)) => {
            let value =
                json!({"epoch": it.epoch, "moves": [], "groups": it.groups, "cancelled": []});
            println!("{value}");
        }
        // The drain has printed its result.
        (true, None) => {}
    }
    Ok(())
}
