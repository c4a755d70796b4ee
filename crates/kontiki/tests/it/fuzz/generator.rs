//! Random requests that follow a command's grammar, or nearly do.

use bytes::Bytes;
use kontiki_sim::random::Random;

use super::grammar::{Argument, Grammar};
use super::values::{self, Context, pick};

/// The arguments of a request, the command's name first.
pub(super) type Request = Vec<Bytes>;

/// Repetition stops once a request has this size.
const REQUEST_BYTES_MAX: usize = 2 << 20;

/// Returns a request for a command. With `targets_protected_keys`, some keys are protected ones.
pub(super) fn request(
    grammar: &Grammar,
    targets_protected_keys: bool,
    random: &mut Random,
) -> Request {
    loop {
        // Requests without any extreme argument keep the data interesting for those with some.
        let extreme_permille = *pick(random, &[0, 0, 100, 400]);
        let context = Context { entry: grammar.entry, targets_protected_keys, extreme_permille };
        let args = grammar.entry.name.split('|').map(Bytes::from).collect();
        let mut builder = Builder { context, random, args, bytes: 0, count: None, numkeys: None };
        builder.sequence(&grammar.arguments);
        if builder.is_extreme() {
            builder.mutate(grammar);
        }
        if !pauses_everyone(&builder.args) {
            return builder.args;
        }
    }
}

/// Returns whether the request is a CLIENT PAUSE of noticeable length, whose purpose is to stall
/// other clients.
fn pauses_everyone(args: &[Bytes]) -> bool {
    let is_long =
        |millis: &Bytes| String::from_utf8_lossy(millis).parse().is_ok_and(|n: i64| n > 10);
    matches!(args, [name, sub, millis, ..] if name == "client" && sub.eq_ignore_ascii_case(b"pause") && is_long(millis))
}

struct Builder<'a> {
    context: Context,
    random: &'a mut Random,
    args: Request,
    bytes: usize,
    /// How often the last repeatable argument was repeated. Weights and stream IDs must match their
    /// keys in number.
    count: Option<usize>,
    /// The position of a `numkeys` that is waiting for its keys.
    numkeys: Option<usize>,
}

impl Builder<'_> {
    fn is_extreme(&mut self) -> bool {
        self.random.chance(self.context.extreme_permille)
    }

    fn push(&mut self, arg: Bytes) {
        self.bytes += arg.len() + 8;
        self.args.push(arg);
    }

    fn sequence(&mut self, arguments: &[Argument]) {
        for argument in arguments {
            if argument.is_optional && self.random.chance(600) {
                continue;
            }
            // An option that the grammar allows once is repeated too.
            let times = if argument.is_optional && self.is_extreme() { self.times() } else { 1 };
            self.repeat(times, |builder| builder.argument(argument));
        }
    }

    fn argument(&mut self, argument: &Argument) {
        argument.token.iter().for_each(|token| self.push(token.clone()));
        if !argument.is_repeatable {
            return self.value(argument);
        }
        let wanted = self.count.filter(|_| !self.is_extreme()).unwrap_or_else(|| self.times());
        let times = self.repeat(wanted, |builder| builder.value(argument));
        self.count = Some(times);
        if let Some(index) = self.numkeys.take().filter(|_| !self.is_extreme()) {
            self.args[index] = times.to_string().into();
        }
    }

    fn times(&mut self) -> usize {
        match self.is_extreme() && self.random.chance(150) {
            true => *pick(self.random, &[100, 2000, 20_000]),
            false => *pick(self.random, &[1, 2, 2, 3]),
        }
    }

    /// Appends up to `times` copies of what `once` appends, and returns their number. Long runs are
    /// identical copies.
    fn repeat(&mut self, times: usize, once: impl Fn(&mut Self)) -> usize {
        let start = self.args.len();
        once(self);
        let first = start..self.args.len();
        for done in 1..times {
            if self.bytes > REQUEST_BYTES_MAX {
                return done;
            } else if times <= 3 {
                once(self);
            } else {
                first.clone().for_each(|index| self.push(self.args[index].clone()));
            }
        }
        times
    }

    fn value(&mut self, argument: &Argument) {
        match argument.kind.as_str() {
            "pure-token" => {}
            "block" => self.sequence(&argument.parts),
            "oneof" => {
                let part = pick(self.random, &argument.parts);
                self.argument(part);
            }
            _ => {
                if matches!(argument.name.as_str(), "numkeys" | "numids" | "numfields") {
                    self.numkeys = Some(self.args.len());
                }
                let value = values::value(argument, self.context, self.random);
                self.push(value);
            }
        }
    }

    /// Breaks the grammar in one place.
    fn mutate(&mut self, grammar: &Grammar) {
        let names = grammar.entry.name.split('|').count();
        if self.args.len() == names {
            return self.push(Bytes::from_static(b"surplus"));
        }
        let index = self.random.between(names as u64, self.args.len() as u64 - 1) as usize;
        let token = self.random.pick(&grammar.tokens).cloned().unwrap_or_default();
        match self.random.below(5) {
            0 => drop(self.args.remove(index)),
            1 => self.args.truncate(index),
            2 => self.args.insert(index, token),
            // A key or an operand that is spelled like an option.
            _ => self.args[index] = token,
        }
    }
}
