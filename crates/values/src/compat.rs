//! Aliases that keep the names of released versions working.

/// Renamed methods.
mod methods {
    use crate::value::Row;

    impl Row {
        #[doc(hidden)]
        #[deprecated(note = "renamed to `weight_with_pages`")]
        pub fn weight_alone(&self) -> usize {
            self.weight_with_pages()
        }
    }
}
