//! Scratch directories, and Kontiki stores as job input and output. Object stores are in
//! `kontiki-objects`.

#[doc(hidden)]
pub mod scratch;
pub mod store;
