//! `kontiki sim` and `kontiki chaos`.

mod chaos;
mod injected_bugs;
mod scenarios;
mod seeds;
mod speed;

pub(super) use seeds::number_after;
