//! Text utilities: the word tokenizer and synthetic input.

pub mod generate;
pub mod tokenizer;
