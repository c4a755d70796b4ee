//! `kontiki up`: runs a local cluster, with one child process per node.

mod children;
mod console;
mod counter;
mod direct_write;
mod playground;
mod ports;
mod topology;

use std::fs;
use std::io::{Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::sync::mpsc;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use kontiki_terminal::progress::print_stderr;
use kontiki_types::NodeId;
use tokio::signal::unix::{SignalKind, signal};

use crate::cli::{LogArgs, UpArgs};
use crate::commands::node::DEBUG_BUILD_NOTICE;
use crate::commands::reload::Terminals;
use crate::config::{Config, ConfigArgs};
use children::{ChildEvent, ChildState, Children, LocalNode};
use ports::plan_nodes;
use topology::Topology;

/// Startup timeout for the cluster.
const READY_TIMEOUT: Duration = Duration::from_secs(30);

/// Timeout of a readiness probe.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);
/// Grace period for the other nodes once the first is ready.
const OTHERS_TIMEOUT: Duration = Duration::from_secs(1);
const PROBE_BYTES_MAX: u64 = 4096;

pub(crate) fn run(args: &UpArgs, log: &LogArgs) -> Result<()> {
    let topology = Topology::resolve(args)?;
    if cfg!(debug_assertions) {
        print_stderr(format_args!("note: {DEBUG_BUILD_NOTICE}"));
    }
    if let Some(note) = topology.explain_node_count(args) {
        print_stderr(format_args!("{note}"));
    }
    let mut nodes = plan_nodes(args, 1..=topology.nodes + topology.added)?;
    format_directories(args, &topology, &mut nodes)?;
    let (events, inbox) = mpsc::channel();
    watch_signals(events.clone())?;
    let mut children = Children::start(nodes, (args, log), events.clone())?;
    match await_ready(&children, &inbox)? {
        Some(()) => {
            let console = console::start(args, &children, events)?;
            print_table(&children, console)?;
            children.supervise(&inbox, |id| Ok(plan_nodes(args, id..=id)?.remove(0)));
        }
        None => eprintln!("stopped before it was ready"),
    }
    children.stop();
    Ok(())
}

/// Formats the data directories of a new cluster. An existing cluster is left untouched: a node
/// that lost its directory may have voted, so it is not reformatted (rule "who may vote"). With
/// `groups = "auto"`, a node without a directory joins as a new member.
fn format_directories(args: &UpArgs, topology: &Topology, nodes: &mut [LocalNode]) -> Result<()> {
    fs::create_dir_all(&args.dir)
        .with_context(|| format!("cannot use the directory {}", args.dir.display()))?;
    // This comes first, since a formatted store without the record would keep its groups.
    topology.record_auto_groups(&args.dir)?;
    let formatted: Vec<bool> = nodes
        .iter()
        .map(|node| kontiki_node::is_formatted(&node.dir).map_err(anyhow::Error::from))
        .collect::<Result<_>>()?;
    if formatted.iter().all(|formatted| !formatted) {
        let initial_members: Vec<_> =
            nodes.iter().map(|node| (NodeId(node.id), node.dir.as_path())).collect();
        let config = Config::load(args.config.as_deref(), std::env::vars(), &ConfigArgs::default());
        // The nodes report an invalid configuration, since only they have all its settings.
        let version = config.unwrap_or_default().cluster_version_max;
        kontiki_node::format_cluster_at(
            version,
            &initial_members,
            topology.replicas,
            topology.groups,
        )?;
    } else if topology.has_auto_groups {
        let member = formatted.iter().position(|it| *it).map(|index| nodes[index].grpc);
        let empty = nodes.iter_mut().zip(&formatted).filter(|(_, formatted)| !**formatted);
        empty.for_each(|(node, _)| node.join = member);
    } else if let Some(empty) = nodes.iter().zip(&formatted).find(|(_, formatted)| !**formatted) {
        let other = nodes.iter().find(|node| node.id != empty.0.id);
        warn_about_empty_dir(args, empty.0, other.map_or(0, |node| node.grpc));
    }
    Ok(())
}

fn warn_about_empty_dir(args: &UpArgs, node: &LocalNode, grpc: u16) {
    let (dir, id) = (args.dir.display(), node.id);
    eprintln!(
        "warning: the cluster in {dir} exists, but the directory of node {id} is empty; a node \
         that lost its directory may have voted, so it cannot rejoin as the same member"
    );
    eprintln!(
        "hint: start it as a new member by `kontiki node --id {id} --dir {} --listen 127.0.0.1:{} \
         --join 127.0.0.1:{grpc}`, then `kontiki cluster readmit --node {id}`",
        node.dir.display(),
        node.resp
    );
}

fn watch_signals(events: mpsc::Sender<ChildEvent>) -> Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let _guard = runtime.enter();
    let (mut interrupt, mut terminate) =
        (signal(SignalKind::interrupt())?, signal(SignalKind::terminate())?);
    let mut hangup = signal(SignalKind::hangup())?;
    let terminals = Terminals::detect();
    drop(_guard);
    thread::spawn(move || {
        runtime.block_on(async {
            loop {
                let event = tokio::select! {
                    _ = interrupt.recv() => ChildEvent::Stop,
                    _ = terminate.recv() => ChildEvent::Stop,
                    _ = hangup.recv() => match terminals.have_hung_up() {
                        true => ChildEvent::Stop,
                        false => ChildEvent::Reload,
                    },
                };
                if events.send(event).is_err() {
                    return;
                }
            }
        });
    });
    Ok(())
}

/// Waits until all running nodes are ready. After `OTHERS_TIMEOUT`, one ready node suffices, since
/// the others may have a long log to catch up on. Returns `None` if interrupted.
fn await_ready(children: &Children<'_>, inbox: &mpsc::Receiver<ChildEvent>) -> Result<Option<()>> {
    let deadline = Instant::now() + READY_TIMEOUT;
    let mut nodes: Vec<&LocalNode> = children.nodes.iter().collect();
    let mut listening = 0;
    let mut exited: Vec<(u64, String)> = Vec::new();
    while listening + exited.len() < nodes.len() {
        match inbox.recv_timeout(deadline.saturating_duration_since(Instant::now())) {
            Ok(ChildEvent::Listening(id)) => {
                children.set_state(id, ChildState::Running);
                listening += 1;
            }
            Ok(ChildEvent::Exited(id, reason)) => {
                children.set_state(id, ChildState::Stopped);
                // Another server may have taken a port since it was checked.
                ports::ensure_free(std::slice::from_ref(nodes[id as usize - 1]))?;
                exited.push((id, reason));
                // The cluster cannot serve without a majority.
                if exited.len() * 2 >= nodes.len() {
                    let reason: Vec<_> =
                        exited.iter().map(|(id, reason)| format!("node {id}: {reason}")).collect();
                    bail!("too few nodes could start\n{}", reason.join("\n"));
                }
            }
            Ok(ChildEvent::Stop) => return Ok(None),
            // The nodes are starting, so they load their credentials anyway.
            Ok(ChildEvent::Reload | ChildEvent::Act(..) | ChildEvent::Add(_)) => {}
            Err(_) => bail!("the nodes did not listen within {READY_TIMEOUT:?}"),
        }
    }
    nodes.retain(|node| exited.iter().all(|(id, _)| *id != node.id));
    let mut first_served = None;
    loop {
        match inbox.try_recv() {
            Ok(ChildEvent::Stop) => return Ok(None),
            Ok(ChildEvent::Exited(id, _)) => children.set_state(id, ChildState::Stopped),
            _ => {}
        }
        // Probe the HTTP port, which needs neither a password nor a certificate.
        let serving = nodes.iter().filter(|node| probe_ready(node.http).unwrap_or(false)).count();
        if serving > 0 {
            let since = *first_served.get_or_insert_with(Instant::now);
            if serving == nodes.len() || since.elapsed() > OTHERS_TIMEOUT {
                return Ok(Some(()));
            }
        }
        if Instant::now() >= deadline {
            bail!("no leader was elected within {READY_TIMEOUT:?}");
        }
        thread::sleep(Duration::from_millis(20));
    }
}

fn probe_ready(port: u16) -> std::io::Result<bool> {
    let address = SocketAddr::from((Ipv4Addr::LOCALHOST, port));
    let mut stream = TcpStream::connect_timeout(&address, PROBE_TIMEOUT)?;
    stream.set_read_timeout(Some(PROBE_TIMEOUT))?;
    stream.write_all(b"GET /readyz HTTP/1.0\r\n\r\n")?;
    let mut response = Vec::new();
    stream.take(PROBE_BYTES_MAX).read_to_end(&mut response)?;
    let status = response.splitn(3, |&byte| byte == b' ').nth(1);
    Ok(status == Some(b"200"))
}

fn print_table(children: &Children<'_>, console: Option<SocketAddr>) -> Result<()> {
    let nodes = &children.nodes;
    let running = children.first_running().context("all nodes have exited")?;
    let mut out = std::io::stdout().lock();
    for LocalNode { id, pid, resp, grpc, http, .. } in nodes {
        writeln!(
            out,
            "node {id}  pid {pid}  resp 127.0.0.1:{resp}  grpc 127.0.0.1:{grpc}  http \
             127.0.0.1:{http}"
        )?;
    }
    if let Some(address) = console {
        writeln!(out, "console: http://{address}")?;
    }
    writeln!(out, "ready: redis-cli -p {}", running.resp)?;
    out.flush()?;
    Ok(())
}
