//! Expiry times and their options. Expiry depends only on log time.

use bytes::Bytes;
use kontiki_types::LogTime;
use kontiki_types::codec::tagged;
use kontiki_values::Reply;

use crate::Access;
use crate::command::framework::args::parse_integer;
use crate::command::framework::error;

/// An absolute or relative expiry time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Deadline {
    /// Milliseconds since the Unix epoch.
    At(i64),
    /// Milliseconds after the log time at which the command is applied.
    In(i64),
}

tagged!(Deadline, "deadline", { 0 => At { 0: at } 1 => In { 0: span } });

impl Deadline {
    /// Resolves the deadline to milliseconds since the Unix epoch.
    pub(crate) fn millis(self, state: &dyn Access) -> i64 {
        match self {
            Self::At(at) => at,
            Self::In(span) => signed_millis(state.clock()).saturating_add(span),
        }
    }

    /// Returns whether the deadline deletes its key immediately if applied at `now` or later.
    pub(crate) fn has_passed(self, now: LogTime) -> bool {
        match self {
            Self::In(span) => span <= 0,
            Self::At(at) => u64::try_from(at).unwrap_or(0) <= now.millis(),
        }
    }
}

/// Converts a log time to signed milliseconds, for TTL arithmetic.
pub(crate) fn signed_millis(time: LogTime) -> i64 {
    i64::try_from(time.millis()).unwrap_or(i64::MAX)
}

/// The effect of a write on its key's expiry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Expiry {
    /// The key becomes persistent.
    Clear,
    /// KEEPTTL.
    Keep,
    /// EX, PX, EXAT, PXAT.
    Until(Deadline),
}

tagged!(Expiry, "expiry", { 0 => Clear {} 1 => Keep {} 2 => Until { 0: deadline } });

/// A deadline resolved against the current log time.
pub(crate) enum ResolvedExpiry {
    /// Already expired, which is equivalent to a deletion.
    Expired,
    /// Expires at this time.
    Until(LogTime),
}

impl ResolvedExpiry {
    pub(crate) fn resolve(state: &dyn Access, deadline: Deadline) -> Self {
        let at = LogTime(u64::try_from(deadline.millis(state)).unwrap_or(0));
        if at <= state.now() { Self::Expired } else { Self::Until(at) }
    }
}

/// An upper bound on log time. Relative times up to `i64::MAX` minus this bound cannot overflow.
pub(crate) const LOG_TIME_MAX: i64 = 1 << 45;

/// Parses the operand of EX, PX, EXAT or PXAT, which must be positive.
pub(crate) fn parse_deadline(
    argument: &Bytes,
    seconds: bool,
    absolute: bool,
    command: &'static str,
) -> Result<Deadline, Reply> {
    let time = parse_integer(argument)?;
    let millis = if seconds { time.checked_mul(1000) } else { Some(time) };
    match millis {
        Some(at @ 1..) if absolute => Ok(Deadline::At(at)),
        Some(span @ 1..) if span <= i64::MAX - LOG_TIME_MAX => Ok(Deadline::In(span)),
        _ => Err(error::expire_time(command)),
    }
}

/// An expiry option of SET or GETEX.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum ExpiryOption {
    Keep,
    Persist,
    Time { seconds: bool, absolute: bool },
}

impl ExpiryOption {
    pub(crate) fn from_name(argument: &Bytes) -> Option<Self> {
        const OPTIONS: [(&str, ExpiryOption); 6] = [
            ("EX", ExpiryOption::Time { seconds: true, absolute: false }),
            ("PX", ExpiryOption::Time { seconds: false, absolute: false }),
            ("EXAT", ExpiryOption::Time { seconds: true, absolute: true }),
            ("PXAT", ExpiryOption::Time { seconds: false, absolute: true }),
            ("KEEPTTL", ExpiryOption::Keep),
            ("PERSIST", ExpiryOption::Persist),
        ];
        let mut options = OPTIONS.into_iter();
        options
            .find(|(name, _)| argument.eq_ignore_ascii_case(name.as_bytes()))
            .map(|(_, option)| option)
    }
}

/// The expiry options parsed so far. At most one kind is allowed.
#[derive(Default)]
pub(crate) struct ExpiryOptions<'a> {
    option: Option<ExpiryOption>,
    argument: Option<&'a Bytes>,
}

impl<'a> ExpiryOptions<'a> {
    /// Records `option`, consuming its operand from `rest`. Fails if a different option came
    /// before.
    pub(crate) fn take(
        &mut self,
        option: ExpiryOption,
        rest: &mut std::slice::Iter<'a, Bytes>,
    ) -> Result<(), Reply> {
        if self.option.is_some_and(|previous| previous != option) {
            return Err(error::fixed(error::SYNTAX));
        }
        if let ExpiryOption::Time { .. } = option {
            self.argument = Some(rest.next().ok_or_else(|| error::fixed(error::SYNTAX))?);
        }
        self.option = Some(option);
        Ok(())
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.option.is_none()
    }

    /// Returns the requested expiry, or [`Expiry::Clear`] if there was no option.
    pub(crate) fn expiry(&self, command: &'static str) -> Result<Expiry, Reply> {
        match (self.option, self.argument) {
            (Some(ExpiryOption::Keep), _) => Ok(Expiry::Keep),
            (Some(ExpiryOption::Time { seconds, absolute }), Some(argument)) => {
                parse_deadline(argument, seconds, absolute, command).map(Expiry::Until)
            }
            _ => Ok(Expiry::Clear),
        }
    }
}
