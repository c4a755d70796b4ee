//! An in-memory state for running scripts.

use bytes::Bytes;
use kontiki_commands::command::scripting::seed::Seed;
use kontiki_commands::command::scripts::{Eval, Source};
use kontiki_commands::{Access, Base, Proposal, Speculation};
use kontiki_kv::Machine;
use kontiki_script::{Engine, STACK_BYTES};
use kontiki_types::{ClusterVersion, Index, LogId, LogTime, Term};
use kontiki_values::{MemStore, Reply};

/// An arbitrary fixed time, in January 2027.
const NOW: LogTime = LogTime(1_800_000_000_000);

struct MemoryState(Machine<MemStore>);

impl Base for MemoryState {
    fn look(&self, look: &mut dyn FnMut(&dyn Access, Index)) -> bool {
        self.0.inspect(look).is_ok()
    }
}

/// Runs each script against an empty state, and returns the replies.
pub fn run(texts: Vec<Vec<u8>>) -> Vec<Reply> {
    let run = move || {
        let mut engine = Engine::new(1, ()).unwrap();
        let mut state = MemoryState(Machine::open(MemStore::new()).unwrap());
        let upgrade = Proposal::upgrade(NOW, ClusterVersion::NEWEST).to_bytes();
        state.0.apply(&[(LogId::new(Term(1), Index(1)), Some(upgrade))]).unwrap();
        let run = |text: Vec<u8>| {
            let mut speculation = Speculation::new(&state, &mut engine, NOW);
            let source = Source::Text(Bytes::from(text));
            let (keys, args, only_reads) = (Vec::new(), Vec::new(), false);
            speculation.execute_command(
                &Eval { source, keys, args, only_reads, seed: Seed(None), database: 0, user: None }
                    .into(),
            )
        };
        texts.into_iter().map(run).collect()
    };
    let thread = std::thread::Builder::new().stack_size(STACK_BYTES);
    thread.spawn(run).unwrap().join().unwrap()
}
