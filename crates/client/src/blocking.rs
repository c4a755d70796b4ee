//! A blocking client for programs without an async runtime.

use std::sync::Arc;

use kontiki_net::proto::DescribeStoreResponse;
use tokio::runtime::Runtime;

use crate::admin::{Change, ClusterStatus, Health, Members, Reshaped, Slots};
use crate::error::{Error, Reason};
use crate::import::ImportState;
use crate::options::Options;
use crate::reply::Reply;
use crate::types::{Compare, Op, OpResult, Status, Version, Versioned};

/// A blocking wrapper around [`crate::Client`]. Clones share the same client, and may be used from
/// multiple threads.
///
/// Owns a runtime with one worker thread, which also keeps connections alive between calls.
///
/// # Panics
/// All methods panic if called from an async runtime. Use [`crate::Client`] there.
#[derive(Clone, Debug)]
pub struct Client {
    client: crate::Client,
    runtime: Arc<Runtime>,
}

impl Client {
    /// See [`crate::Client::connect`].
    ///
    /// # Errors
    /// See [`crate::Client::connect`].
    pub fn connect<A: AsRef<str>>(
        addresses: impl IntoIterator<Item = A>,
        options: Options,
    ) -> Result<Self, Error> {
        let runtime = runtime()?;
        let client = runtime.block_on(crate::Client::connect(addresses, options))?;
        Ok(Self { client, runtime: Arc::new(runtime) })
    }

    /// See [`crate::Client::for_operators`].
    ///
    /// # Errors
    /// See [`crate::Client::for_operators`].
    pub fn for_operators<A: AsRef<str>>(
        addresses: impl IntoIterator<Item = A>,
        options: Options,
    ) -> Result<Self, Error> {
        let runtime = runtime()?;
        let client = {
            let _within = runtime.enter();
            crate::Client::for_operators(addresses, options)?
        };
        Ok(Self { client, runtime: Arc::new(runtime) })
    }

    /// See [`crate::Client::get`].
    ///
    /// # Errors
    /// See [`crate::Client::get`].
    pub fn get(&self, key: impl AsRef<[u8]>) -> Result<Option<Versioned>, Error> {
        self.runtime.block_on(self.client.get(key))
    }

    /// See [`crate::Client::set`].
    ///
    /// # Errors
    /// See [`crate::Client::set`].
    pub fn set(&self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Result<Version, Error> {
        self.runtime.block_on(self.client.set(key, value))
    }

    /// See [`crate::Client::put_if_version`].
    ///
    /// # Errors
    /// See [`crate::Client::put_if_version`].
    pub fn put_if_version(
        &self,
        key: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
        version: Version,
    ) -> Result<Version, Error> {
        self.runtime.block_on(self.client.put_if_version(key, value, version))
    }

    /// See [`crate::Client::append`].
    ///
    /// # Errors
    /// See [`crate::Client::append`].
    pub fn append(&self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Result<u64, Error> {
        self.runtime.block_on(self.client.append(key, value))
    }

    /// See [`crate::Client::delete`].
    ///
    /// # Errors
    /// See [`crate::Client::delete`].
    pub fn delete(&self, key: impl AsRef<[u8]>) -> Result<bool, Error> {
        self.runtime.block_on(self.client.delete(key))
    }

    /// See [`crate::Client::batch`].
    ///
    /// # Errors
    /// See [`crate::Client::batch`].
    pub fn batch(&self, ops: impl IntoIterator<Item = Op>) -> Result<Vec<OpResult>, Error> {
        self.runtime.block_on(self.client.batch(ops))
    }

    /// See [`crate::Client::transaction`].
    ///
    /// # Errors
    /// See [`crate::Client::transaction`].
    pub fn transaction(
        &self,
        compares: impl IntoIterator<Item = Compare>,
        ops: impl IntoIterator<Item = Op>,
    ) -> Result<Option<Vec<OpResult>>, Error> {
        self.runtime.block_on(self.client.transaction(compares, ops))
    }

    /// See [`crate::Client::command`].
    ///
    /// # Errors
    /// See [`crate::Client::command`].
    pub fn command<A: AsRef<[u8]>>(
        &self,
        args: impl IntoIterator<Item = A>,
    ) -> Result<Reply, Error> {
        self.runtime.block_on(self.client.command(args))
    }

    /// Describes the store, without its settings and users.
    ///
    /// # Errors
    /// [`Error::MayRetry`] if no node responds in time.
    #[doc(hidden)]
    pub fn describe(&self) -> Result<DescribeStoreResponse, Error> {
        self.runtime.block_on(self.client.describe(&[], false))
    }

    /// See [`crate::Client::status`].
    ///
    /// # Errors
    /// See [`crate::Client::status`].
    pub fn status(&self) -> Result<Status, Error> {
        self.runtime.block_on(self.client.status())
    }

    /// See [`crate::Client::cluster_status`].
    ///
    /// # Errors
    /// See [`crate::Client::cluster_status`].
    pub fn cluster_status(&self) -> Result<ClusterStatus, Error> {
        self.runtime.block_on(self.client.cluster_status())
    }

    /// See [`crate::Client::health`].
    ///
    /// # Errors
    /// See [`crate::Client::health`].
    pub fn health(&self) -> Result<Option<Health>, Error> {
        self.runtime.block_on(self.client.health())
    }

    /// See [`crate::Client::import_state`].
    ///
    /// # Errors
    /// See [`crate::Client::import_state`].
    pub fn import_state(&self) -> Result<Option<ImportState>, Error> {
        self.runtime.block_on(self.client.import_state())
    }

    /// See [`crate::Client::transfer`].
    ///
    /// # Errors
    /// See [`crate::Client::transfer`].
    pub fn transfer(&self, group: u32, to: u64) -> Result<u64, Error> {
        self.runtime.block_on(self.client.transfer(group, to))
    }

    /// See [`crate::Client::set_cordoned`].
    ///
    /// # Errors
    /// See [`crate::Client::set_cordoned`].
    pub fn set_cordoned(&self, node: u64, cordoned: bool) -> Result<(), Error> {
        self.runtime.block_on(self.client.set_cordoned(node, cordoned))
    }

    /// See [`crate::Client::set_moves_paused`].
    ///
    /// # Errors
    /// See [`crate::Client::set_moves_paused`].
    pub fn set_moves_paused(&self, paused: bool) -> Result<(), Error> {
        self.runtime.block_on(self.client.set_moves_paused(paused))
    }

    /// See [`crate::Client::check_removal`].
    ///
    /// # Errors
    /// See [`crate::Client::check_removal`].
    pub fn check_removal(&self, nodes: Vec<u64>) -> Result<(), Error> {
        self.runtime.block_on(self.client.check_removal(nodes))
    }

    /// See [`crate::Client::add_replica`].
    ///
    /// # Errors
    /// See [`crate::Client::add_replica`].
    pub fn add_replica(&self, group: u32, node: u64) -> Result<Members, Error> {
        self.runtime.block_on(self.client.add_replica(group, node))
    }

    /// See [`crate::Client::remove_replica`].
    ///
    /// # Errors
    /// See [`crate::Client::remove_replica`].
    pub fn remove_replica(&self, group: u32, node: u64) -> Result<Members, Error> {
        self.runtime.block_on(self.client.remove_replica(group, node))
    }

    /// See [`crate::Client::slots`].
    ///
    /// # Errors
    /// See [`crate::Client::slots`].
    pub fn slots(&self, epoch: Option<u64>) -> Result<Slots, Error> {
        self.runtime.block_on(self.client.slots(epoch))
    }

    /// See [`crate::Client::reshape`].
    ///
    /// # Errors
    /// See [`crate::Client::reshape`].
    pub fn reshape(&self, change: Change) -> Result<Reshaped, Error> {
        self.runtime.block_on(self.client.reshape(change))
    }
}

fn runtime() -> Result<Runtime, Error> {
    tokio::runtime::Builder::new_multi_thread()
        .worker_threads(1)
        .thread_name("kontiki-client")
        .enable_all()
        .build()
        .map_err(|error| Error::not_applied(Reason::Internal, error.to_string()))
}
