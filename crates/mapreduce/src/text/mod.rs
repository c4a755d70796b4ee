//! Text utilities: the word tokenizer and synthetic input.

pub mod generate;
mod letter_masks;
pub mod tokenizer;
