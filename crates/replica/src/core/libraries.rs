//! The gateway's cache of function libraries, which keeps their group from serving every call.
//!
//! Waiting calls share one linearizable read of the libraries' key version. It starts after they
//! have arrived, so no call uses a library that was replaced before the call began.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use kontiki_commands::command::Read;
use kontiki_commands::command::functions::{LibrariesOf, SystemKey, library_reference};
use kontiki_routing::{Caller, RequestBody, Response, Target};
use kontiki_types::Instant;
use kontiki_values::Reply;

use super::Core;
use super::internal::{InternalCaller, LibraryCall, LibraryRead};
use crate::routed_request::Routed;

/// The longest that calls wait for an earlier validation before their own starts.
const HOLD_MAX: Duration = Duration::from_millis(2);

/// The size at which the cache is emptied.
const CACHE_BYTES_MAX: usize = 16 << 20;

/// The cached libraries, and the calls that wait for the next validation.
#[derive(Debug, Default)]
pub(super) struct LibraryReads {
    waiting: Vec<LibraryCall>,
    hold_until: Instant,
    cache: VersionCache,
}

/// Libraries that were read after their key had `version`. Versions never repeat, so they are
/// current whenever it still has.
#[derive(Debug, Default)]
struct VersionCache {
    version: Vec<Reply>,
    /// The reference to each function's library, by lower-case name.
    references: BTreeMap<Vec<u8>, Bytes>,
    by_reference: BTreeMap<Bytes, Bytes>,
    bytes: usize,
}

impl LibraryReads {
    pub(super) fn push(&mut self, caller: Caller, read: &LibrariesOf) {
        self.waiting.push(LibraryCall { caller, functions: read.functions.clone() });
    }

    pub(super) fn deadline(&self, now: Instant) -> Instant {
        if self.waiting.is_empty() { Instant::MAX } else { self.hold_until.max(now) }
    }
}

impl VersionCache {
    fn insert(&mut self, function: &[u8], library: &Bytes) {
        self.references.entry(function.to_ascii_lowercase()).or_insert_with(|| {
            let library = Bytes::copy_from_slice(library);
            let reference = library_reference(&library);
            self.by_reference.entry(reference.clone()).or_insert_with(|| {
                self.bytes += library.len();
                library
            });
            reference
        });
    }

    fn reply(&self, functions: &[Bytes]) -> Option<Reply> {
        let references =
            functions.iter().map(|name| self.references.get(&name.to_ascii_lowercase()));
        let libraries = references.clone().map(|reference| self.by_reference.get(reference?));
        let replies = libraries.chain(references).map(|bytes| bytes.cloned().map(Reply::Bulk));
        replies.collect::<Option<_>>().map(Reply::Array)
    }
}

impl Core {
    /// Starts a validation for the waiting calls, if it is due.
    pub(super) fn validate_libraries(&mut self) {
        if self.libraries.deadline(self.context.now) <= self.context.now {
            self.libraries.hold_until = self.context.now + HOLD_MAX;
            let calls = std::mem::take(&mut self.libraries.waiting);
            self.read_libraries(
                Read::Versions { keys: vec![SystemKey::key()] },
                LibraryRead::Version(calls),
            );
        }
    }

    fn read_libraries(&mut self, read: Read, purpose: LibraryRead) {
        let caller = self.internal.register(InternalCaller::Libraries(purpose));
        let (to, deadline) = (
            Target::Slot(read.slot().unwrap_or_default()),
            self.context.now + self.config.request_timeout,
        );
        self.route(Routed { caller, to, request: RequestBody::Read(read), deadline, attempts: 0 });
    }

    pub(super) fn on_library_answer(&mut self, purpose: LibraryRead, answer: Response) {
        match (purpose, answer) {
            (LibraryRead::Version(calls), Response::Reply(Reply::Array(version))) => {
                self.on_library_version(calls, &version)
            }
            (LibraryRead::Version(calls), Response::Reply(error)) => {
                for call in calls {
                    self.answer(call.caller, Response::Reply(error.clone()));
                }
            }
            (LibraryRead::Version(calls), Response::Failed(failure)) => {
                for call in calls {
                    self.answer(call.caller, Response::Failed(failure));
                }
            }
            (LibraryRead::Code(call, version), answer) => {
                if let Response::Reply(Reply::Array(libraries)) = &answer
                    && version == self.libraries.cache.version
                {
                    for (function, library) in call.functions.iter().zip(libraries) {
                        if let Reply::Bulk(library) = library {
                            self.libraries.cache.insert(function, library);
                        }
                    }
                }
                self.answer(call.caller, answer);
            }
        }
    }

    fn on_library_version(&mut self, calls: Vec<LibraryCall>, version: &[Reply]) {
        let LibraryReads { hold_until, cache, .. } = &mut self.libraries;
        *hold_until = self.context.now;
        if cache.version != version || cache.bytes > CACHE_BYTES_MAX {
            *cache = VersionCache { version: version.to_vec(), ..VersionCache::default() };
        }
        for call in calls {
            if let Some(reply) = self.libraries.cache.reply(&call.functions) {
                self.answer(call.caller, Response::Reply(reply));
            } else {
                let read = LibrariesOf { system_key: SystemKey, functions: call.functions.clone() };
                self.read_libraries(read.into(), LibraryRead::Code(call, version.to_vec()));
            }
        }
    }
}
