//! `kontiki sim` and `kontiki chaos`.

mod chaos;
mod scenarios;
mod seeds;
mod speed;

pub(super) use seeds::number_after;
