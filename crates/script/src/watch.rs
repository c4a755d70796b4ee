//! Whether the script that runs has to stop.

use std::cell::{Cell, RefCell};

use bytes::Bytes;
use kontiki_kv::Said;
use kontiki_kv::command::functions::{Fcall, Running};
use mlua::{Error, Result};
use tracing::{debug, info, warn};

/// What whoever has scripts run says of them.
pub trait Control {
    /// A script begins, or this call of a function.
    fn begin(&mut self, call: Option<&Fcall>) {
        let _ = call;
    }

    /// Whether the script that runs has to stop. Asked about every ten microseconds.
    fn look(&mut self) -> Option<Stop> {
        None
    }

    /// The script that runs carries out this command.
    fn called(&mut self, database: u8, words: &[Bytes]) {
        let _ = (database, words);
    }

    /// Handles a line of `redis.log` with a level from 0 (debug) to 3 (warning). By default it is logged at once.
    fn log(&mut self, level: u8, text: String) {
        write_log(level, &text);
    }

    /// Ends one write of a batch: see [`kontiki_kv::Interpreter::end_write`].
    fn end_write(&mut self, is_final: bool) {
        let _ = is_final;
    }

    /// How many clients would hear this message, as far as is known here.
    fn receivers(&mut self, message: &Said) -> usize {
        let _ = message;
        0
    }

    /// Ends the scripts that have run for long, or the functions, and returns whether there are any.
    fn kill(&mut self, functions: bool) -> bool {
        let _ = functions;
        false
    }

    /// The function that has run longest, of those that have run for long.
    fn running(&mut self) -> Option<Running> {
        None
    }
}

/// Writes a line of `redis.log` to the node's log.
pub fn write_log(level: u8, text: &str) {
    match level {
        0 | 1 => debug!(target: "script", "{text}"),
        2 => info!(target: "script", "{text}"),
        _ => warn!(target: "script", "{text}"),
    }
}

/// Nothing is ever stopped.
impl Control for () {}

/// How a script is stopped.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Stop {
    /// With this error, for good.
    With(Bytes),
    /// It is to run again where nobody waits for it.
    Later,
}

pub(crate) struct Watch {
    control: RefCell<Box<dyn Control>>,
    stop: RefCell<Option<Stop>>,
    is_stopped: Cell<bool>,
}

impl Watch {
    pub(crate) fn new(control: impl Control + 'static) -> Self {
        let control: Box<dyn Control> = Box::new(control);
        Self {
            control: RefCell::new(control),
            stop: RefCell::default(),
            is_stopped: Cell::new(false),
        }
    }

    pub(crate) fn begin(&self, call: Option<&Fcall>) {
        self.is_stopped.set(false);
        self.stop.take();
        self.control.borrow_mut().begin(call);
    }

    /// The script has ended. Returns how it was stopped.
    pub(crate) fn ends(&self) -> Option<Stop> {
        self.stop.take()
    }

    pub(crate) fn kill(&self, functions: bool) -> bool {
        self.control.borrow_mut().kill(functions)
    }

    pub(crate) fn running(&self) -> Option<Running> {
        self.control.borrow_mut().running()
    }

    pub(crate) fn called(&self, database: u8, words: &[Bytes]) {
        self.control.borrow_mut().called(database, words);
    }

    pub(crate) fn log(&self, level: u8, text: String) {
        self.control.borrow_mut().log(level, text);
    }

    pub(crate) fn end_write(&self, is_final: bool) {
        self.control.borrow_mut().end_write(is_final);
    }

    pub(crate) fn receivers(&self, message: &Said) -> usize {
        self.control.borrow_mut().receivers(message)
    }

    pub(crate) fn is_stopped(&self) -> bool {
        self.is_stopped.get()
    }

    /// Has the script stop.
    pub(crate) fn stop(&self, how: Stop) -> Error {
        if !self.is_stopped.replace(true) {
            self.stop.replace(Some(how));
        }
        Error::runtime("stopped")
    }

    /// Fails once the script has to stop, and from then on.
    pub(crate) fn check(&self) -> Result<()> {
        if self.is_stopped.get() {
            return Err(Error::runtime("stopped"));
        }
        let stop = self.control.borrow_mut().look();
        stop.map_or(Ok(()), |how| Err(self.stop(how)))
    }
}
