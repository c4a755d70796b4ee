//! Aliases that keep the names of released versions working.

/// Renamed methods.
mod methods {
    use crate::Secret;

    impl Secret {
        #[doc(hidden)]
        #[deprecated(note = "renamed to `previous`")]
        pub fn former(&self) -> Option<&[u8]> {
            self.previous()
        }

        #[doc(hidden)]
        #[deprecated(note = "renamed to `with_previous`")]
        pub fn or_former(self, previous: impl Into<Vec<u8>>) -> Self {
            self.with_previous(previous)
        }
    }
}
