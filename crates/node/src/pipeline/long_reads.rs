//! A thread pool for reads that scan large values, so that they do not block the apply stage.

use std::sync::{Arc, Mutex, PoisonError, mpsc};

use kontiki_apply::{Event, LongRead};

use crate::input::{FailOnPanic, Input};
use crate::runtime::priority::lower_priority;
use crate::runtime::spawn::spawn_thread;
use crate::shared::LocalNode;

/// The pool size. A read that takes seconds should not block one that takes milliseconds, but each
/// thread may hold a large reply in memory.
const THREADS: usize = 2;

/// A handle to the pool.
pub(crate) struct LongReads(mpsc::Sender<LongRead>);

impl LongReads {
    pub(crate) fn start(node: &Arc<LocalNode>) -> std::io::Result<Self> {
        let (sender, reads) = mpsc::channel::<LongRead>();
        let reads = Arc::new(Mutex::new(reads));
        for _ in 0..THREADS {
            let (node, reads) = (Arc::clone(node), Arc::clone(&reads));
            let run = move || {
                let _guard = FailOnPanic(node.events.clone(), "reads");
                lower_priority();
                loop {
                    let next = reads.lock().unwrap_or_else(PoisonError::into_inner).recv();
                    let Ok(read) = next else { return };
                    // Check again: the outbox may have filled up since the read was offloaded.
                    let Some(read) =
                        read.unless_deferred(|question| node.registry.defer_if_full(question))
                    else {
                        continue;
                    };
                    match read.run() {
                        Ok(answered) if answered.0.is_in_event_loop() => {
                            node.events.send(Input::Event(Event::Answered(vec![answered])));
                        }
                        Ok(answered) => node.registry.deliver([answered]),
                        Err(error) => node.events.send(Input::StageFailed(error)),
                    }
                }
            };
            spawn_thread("reads", run)?;
        }
        Ok(Self(sender))
    }

    pub(crate) fn submit(&self, read: LongRead) {
        // The threads exit only with the node.
        drop(self.0.send(read));
    }
}
