//! `kontiki sim` and `kontiki chaos`.

mod chaos;
mod coverage;
mod fresh_seeds;
mod oracle;
mod printed_commands;
mod seeds;
