//! Scratch directories, and Kontiki stores as job input and output. Object stores are in
//! `kontiki-objects`.

pub mod scratch;
pub mod store;
