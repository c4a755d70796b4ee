//! The clients of the [list-append workload](kontiki_sim::list_append).

use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use anyhow::{Context, Result};
use kontiki_sim::history::Outcome;
use kontiki_sim::list_append::ListAppend;
use kontiki_sim::random::Random;
use tokio::time::timeout;

use super::connection::{ClientContext, Connection, HANG_TIMEOUT};
use super::load::Role;

/// The most transactions in one pipeline.
const PIPELINE_MAX: u64 = 8;

/// The workload that all list clients share.
#[derive(Clone)]
pub(super) struct Lists {
    workload: Arc<Mutex<ListAppend>>,
    context: ClientContext,
}

impl Lists {
    pub(super) fn new(context: ClientContext, random: Random) -> Self {
        Self { workload: Arc::new(Mutex::new(ListAppend::new(random))), context }
    }

    pub(super) fn workload(&self) -> MutexGuard<'_, ListAppend> {
        self.workload.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Runs one client until it is stopped, or a reply is wrong or missing.
    pub(super) async fn run_client(self, number: u64, mut random: Random) -> Result<()> {
        while let Some(mut connection) = self.context.connect(&mut random).await {
            // Changing nodes now and then returns clients to one that has restarted.
            while self.context.await_turn(Role::Lists(number)).await && !random.chance(10) {
                let depth = if random.chance(300) { random.between(2, PIPELINE_MAX) } else { 1 };
                if !self.run_pipeline(&mut connection, depth).await? {
                    break;
                }
            }
        }
        Ok(())
    }

    /// Returns whether the connection is still open.
    async fn run_pipeline(&self, connection: &mut Connection, depth: u64) -> Result<bool> {
        let (invocations, requests): (Vec<_>, Vec<_>) =
            (0..depth).map(|_| self.workload().invoke(self.context.now())).unzip();
        if connection.send(&requests).await.is_none() {
            return Ok(false);
        }
        for (invocation, request) in invocations.into_iter().zip(&requests) {
            let reply = timeout(HANG_TIMEOUT, connection.read_response(request)).await.ok();
            let hang = || format!("a request got no reply within {HANG_TIMEOUT:?}\n  {request:?}");
            let Some(reply) = reply.with_context(hang)? else { return Ok(false) };
            self.workload().complete(invocation, Outcome::of(Some(reply), self.context.now()))?;
        }
        Ok(true)
    }

    /// Checks the complete history.
    pub(super) fn check(&self) -> Result<()> {
        let workload = self.workload();
        workload.check()?;
        println!("strictly serializable: {} list-append transactions", workload.committed());
        Ok(())
    }

    /// Reads every list through each address, once the cluster has recovered.
    pub(super) async fn read_all(&self, addresses: &[SocketAddr]) -> Result<()> {
        for address in addresses {
            let mut connection = Connection::open_unchecked(*address).await?;
            for part in 0.. {
                let next = self.workload().invoke_final_read(part, self.context.now());
                let Some((invocation, request)) = next else { break };
                let mut replies =
                    connection.pipeline(&[request]).await.context("a final read failed")?;
                self.workload()
                    .complete(invocation, Outcome::of(replies.pop(), self.context.now()))?;
            }
        }
        Ok(())
    }
}
